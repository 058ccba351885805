"""The part of peer.py that needs torch."""

import argparse
import math
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from typing import Any

import peer_resnet
import torch  # type: ignore[import-not-found]
from peer_images import CORES, Images
from safetensors.torch import load_file  # type: ignore[import-not-found]
from torch import Tensor
from torch.nn import functional  # type: ignore[import-not-found]
from torch.utils.data import DataLoader  # type: ignore[import-not-found]

GROUPS = {"conv1": 0, "bn1": 0, "layer1": 1, "layer2": 2, "layer3": 3, "layer4": 4, "fc": 5}
MEAN, STD = [0.485, 0.456, 0.406], [0.229, 0.224, 0.225]
VALIDATION_BATCH = 256
# Those of Caltech101, so that the steps and the default job share their compiled code.
CLASSES = 102


@dataclass(frozen=True)
class Recipe:
    rates: list[float]
    weight_decay: float = 0.0
    label_smoothing: float = 0.0
    has_schedule: bool = False

    def factor(self, step: int, per_epoch: int, epochs: int) -> float:
        """Returns the share of the rates at a step: an epoch of linear warmup, and then a cosine."""
        if not self.has_schedule:
            return 1.0
        if step < per_epoch:
            return (step + 1) / per_epoch
        return (1 + math.cos(math.pi * (step - per_epoch) / (per_epoch * (epochs - 1)))) / 2


RECIPES = {
    "default": Recipe([5e-4 * 0.8 ** (5 - group) for group in range(6)], 0.05, 0.1, has_schedule=True),
    "notebook": Recipe([1e-5, 1e-5, 4.64e-5, 2.15e-4, 1e-3, 1e-3]),
}


class Trainer:
    """A model with AdamW. It calls torch.optim's fused kernel itself, because that package imports the compiler."""

    def __init__(self, args: argparse.Namespace, model: str, classes: int, recipe: Recipe) -> None:
        self.model, self.recipe, self.device = model, recipe, args.device
        if self.device == "cuda":
            # The default stream cannot be captured.
            torch.cuda.set_stream(torch.cuda.Stream())
        self.state = peer_resnet.create(model, classes, self.device)
        self.scale = torch.tensor([1 / (255 * std) for std in STD], device=self.device)
        self.shift = torch.tensor([-mean / std for mean, std in zip(MEAN, STD)], device=self.device)
        self.parameters = {name: tensor for name, tensor in self.state.items() if tensor.requires_grad}
        self.first = {name: torch.zeros_like(tensor) for name, tensor in self.parameters.items()}
        self.second = {name: torch.zeros_like(tensor) for name, tensor in self.parameters.items()}
        self.count = torch.zeros([], device=self.device)
        self.rates = torch.zeros(len(recipe.rates), device=self.device)
        self.groups: dict[tuple[int, float], list[str]] = {}
        for name, tensor in self.parameters.items():
            decay = recipe.weight_decay if tensor.ndim > 1 else 0.0
            self.groups.setdefault((GROUPS[name.split(".")[0]], decay), []).append(name)
        self.loss: Callable[[Tensor, Tensor], Tensor] = self.eager_loss
        if args.level == "compiled":
            # The CPU serves only for dry runs, which need no generated code.
            backend = "inductor" if self.device == "cuda" else "aot_eager"
            self.loss = torch.compile(self.eager_loss, backend=backend, dynamic=False, fullgraph=True)

    def load_backbone(self, weights: dict[str, Tensor]) -> None:
        for name, tensor in self.state.items():
            if not name.startswith("fc."):
                tensor.detach().copy_(weights[name].to(self.device))

    def logits(self, pixels: Tensor, training: bool) -> Tensor:
        with torch.autocast(self.device, torch.bfloat16, enabled=self.device == "cuda"):
            images = (pixels * self.scale).add_(self.shift).permute(0, 3, 1, 2)
            return peer_resnet.forward(self.model, self.state, images, training).float()

    def eager_loss(self, pixels: Tensor, labels: Tensor) -> Tensor:
        return functional.cross_entropy(self.logits(pixels, True), labels, label_smoothing=self.recipe.label_smoothing)

    def step(self, pixels: Tensor, labels: Tensor) -> None:
        self.loss(pixels, labels).backward()
        with torch.no_grad():
            self.count += 1
            for (group, decay), names in self.groups.items():
                parameters = [self.parameters[name] for name in names]
                torch._fused_adamw_(
                    parameters, [tensor.grad for tensor in parameters], [self.first[name] for name in names],
                    [self.second[name] for name in names], [], [self.count] * len(names), lr=self.rates[group],
                    beta1=0.9, beta2=0.999, weight_decay=decay, eps=1e-8, amsgrad=False, maximize=False,
                )
        for tensor in self.parameters.values():
            tensor.grad = None

    def warm_up(self, step: Callable[[], None]) -> None:
        """Lets the libraries choose and load their kernels. The rates are still 0, so no weight changes."""
        step()
        for tensor in [self.count, *self.first.values(), *self.second.values()]:
            tensor.zero_()

    def capture(self, step: Callable[[], None]) -> Callable[[], None]:
        if self.device != "cuda":
            return step
        graph = torch.cuda.CUDAGraph()
        with torch.cuda.graph(graph, stream=torch.cuda.current_stream()):
            step()
        replay: Callable[[], None] = graph.replay
        return replay

    def synchronize(self) -> None:
        if self.device == "cuda":
            torch.cuda.current_stream().synchronize()

    def snapshot(self) -> dict[str, dict[str, Tensor]]:
        """Returns a copy of the training state on the device, which another thread may read."""
        parts = {"model": self.state, "first": self.first, "second": self.second, "step": {"count": self.count}}
        copy = {part: {name: each.detach().clone() for name, each in own.items()} for part, own in parts.items()}
        self.synchronize()
        return copy


class Files:
    """The input of the level `usual`: a DataLoader decodes each batch."""

    def __init__(self, trainer: Trainer, images: Images, batch: int) -> None:
        self.trainer, self.images = trainer, images
        options = {"num_workers": CORES, "persistent_workers": True, "pin_memory": trainer.device == "cuda"}
        order = torch.utils.data.SubsetRandomSampler(range(images.held_out, len(images.samples)))
        self.training = DataLoader(self, batch, sampler=order, drop_last=True, **options)
        self.validation = DataLoader(self, batch, sampler=range(images.held_out), **options)

    def __getitem__(self, index: int) -> tuple[Tensor, int]:
        pixels = torch.frombuffer(bytearray(self.images.decode(index)), dtype=torch.uint8)
        return pixels.view(self.images.size, self.images.size, 3), self.images.samples[index][1]

    def train(self, rates: Tensor) -> None:
        for own, batch in zip(rates, self.training):
            self.trainer.rates.copy_(own)
            self.trainer.step(*(tensor.to(self.trainer.device, non_blocking=True) for tensor in batch))

    def validation_batches(self) -> Iterator[Tensor]:
        return (pixels.to(self.trainer.device, non_blocking=True) for pixels, _ in self.validation)


class Resident:
    """The input of the other levels: a step gathers its batch from the images on the device."""

    def __init__(self, trainer: Trainer, images: Images, batch: int, labels: Tensor) -> None:
        self.trainer, self.held_out = trainer, images.held_out
        self.pixels = torch.empty(len(labels), images.size, images.size, 3, dtype=torch.uint8, device=trainer.device)
        self.rows = torch.arange(batch, device=trainer.device)
        trainer.synchronize()

        def upload() -> None:
            self.pixels.view(-1).copy_(torch.frombuffer(images.decoded(), dtype=torch.uint8))

        def step() -> None:
            trainer.step(self.pixels.index_select(0, self.rows), labels.index_select(0, self.rows))

        # The other thread uses the default stream, so the upload runs beside the warm-up.
        with ThreadPoolExecutor(1) as pool:
            uploaded = pool.submit(upload)
            trainer.warm_up(step)
            uploaded.result()
        self.step = trainer.capture(step)

    def train(self, rates: Tensor) -> None:
        order = self.held_out + torch.randperm(len(self.pixels) - self.held_out)
        for own, rows in zip(rates, order.to(self.trainer.device).split(len(self.rows))):
            self.trainer.rates.copy_(own)
            self.rows.copy_(rows)
            self.step()

    def validation_batches(self) -> Iterator[Tensor]:
        """Training images fill the last batch, which saves cuDNN a second set of shapes."""
        return (self.pixels[first : first + VALIDATION_BATCH] for first in range(0, self.held_out, VALIDATION_BATCH))


def save(snapshot: dict[str, dict[str, Tensor]], is_best: bool) -> None:
    torch.save(snapshot, "last.pt")
    if is_best:
        torch.save(snapshot["model"], "best.pt")


def job(args: argparse.Namespace, images: Images) -> dict[str, Any]:
    torch.manual_seed(42)
    torch.backends.cudnn.benchmark = args.search
    torch.serialization.set_crc32_options(False)
    recipe, batch = RECIPES[args.recipe], args.batch_size
    trainer = Trainer(args, "resnet18", images.classes, recipe)
    trainer.load_backbone(load_file(args.weights))
    labels = torch.tensor([label for _, label in images.samples], device=args.device)
    source = Files(trainer, images, batch) if args.level == "usual" else Resident(trainer, images, batch, labels)
    per_epoch, targets = (len(labels) - images.held_out) // batch, labels[: images.held_out]
    factors = [recipe.factor(step, per_epoch, args.epochs) for step in range(args.epochs * per_epoch)]
    schedule = torch.outer(torch.tensor(factors), torch.tensor(recipe.rates)).to(args.device)

    epochs, writes, lowest = [], [], math.inf
    with ThreadPoolExecutor(1) as writer:
        for rates in schedule.split(per_epoch):
            began = time.perf_counter()
            source.train(rates)
            trainer.synchronize()
            trained = time.perf_counter()
            with torch.no_grad():
                logits = torch.cat([trainer.logits(pixels, False) for pixels in source.validation_batches()])
            logits = logits[: len(targets)].cpu()
            loss = functional.cross_entropy(logits, targets.cpu()).item()
            writes.append(writer.submit(save, trainer.snapshot(), loss < lowest))
            lowest = min(lowest, loss)
            epochs.append({
                "validation_loss": loss,
                "validation_accuracy": (logits.argmax(1) == targets.cpu()).float().mean().item(),
                "images_per_second": per_epoch * batch / (trained - began),
                "seconds": {"total": time.perf_counter() - began},
            })
    for write in writes:
        write.result()
    return {"epochs": epochs}


def steps(args: argparse.Namespace) -> dict[str, Any]:
    trainer = Trainer(args, args.model, CLASSES, RECIPES["default"])
    batch, size = args.batch_size, args.image_size
    pixels = torch.randint(256, [batch, size, size, 3], dtype=torch.uint8, device=args.device)
    labels = torch.randint(CLASSES, [batch], device=args.device)

    def step() -> None:
        trainer.step(pixels, labels)

    # Other processes use the GPU meanwhile. torch keeps cuDNN's choices for this mode apart from the timed ones below.
    torch.backends.cudnn.deterministic = True
    trainer.warm_up(step)
    trainer.synchronize()
    torch.cuda.empty_cache()
    print("ready", flush=True)
    input()

    torch.backends.cudnn.deterministic, torch.backends.cudnn.benchmark = False, True
    trainer.warm_up(step)
    replay = step if args.level == "usual" else trainer.capture(step)
    trainer.rates.copy_(torch.tensor(trainer.recipe.rates))
    count, speeds = max(2048 // batch, 8) if args.device == "cuda" else 1, []
    for _ in range(5):
        began = time.perf_counter()
        for _ in range(count):
            replay()
        trainer.synchronize()
        speeds.append(count * batch / (time.perf_counter() - began))
    return {"speeds": speeds[1:]}
