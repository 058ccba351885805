"""The peer of `make bench-scaling`: one rank of its job in tuned PyTorch, with images in memory, channels_last, fused
AdamW and DistributedDataParallel. It times a few steps with each way to exchange, and trains with the fastest.

Like the coordinator, it validates after each epoch, and saves the best weights and a checkpoint after every second
except the last but one. `--lr notebook` selects the notebook's job, which has a constant learning rate for each stage,
no weight decay or label smoothing, and saves after every epoch.
"""

import argparse
import json
import math
import os
import time
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import numpy  # type: ignore[import-not-found]
import timm  # type: ignore[import-not-found]
import torch  # type: ignore[import-not-found]
import torch.distributed as dist  # type: ignore[import-not-found]
from PIL import Image  # type: ignore[import-not-found]
from torch.distributed.algorithms.ddp_comm_hooks import default_hooks  # type: ignore[import-not-found]
from torch.distributed.optim import ZeroRedundancyOptimizer  # type: ignore[import-not-found]

MAX_VALIDATION_IMAGES = 100
NOTEBOOK = "notebook"
NOTEBOOK_RATES = {
    "conv1": 1e-5, "bn1": 1e-5, "layer1": 1e-5, "layer2": 4.64e-5, "layer3": 2.15e-4, "layer4": 1e-3, "fc": 1e-3
}  # fmt: skip
# PyTorch has bf16_compress_hook only for NCCL. PowerSGD needs many more steps for the same loss.
EXCHANGES = ("fp32", "fp16", "fp16 and ZeRO")
TIMED_STEPS = 2


@dataclass
class Images:
    pixels: torch.Tensor
    labels: torch.Tensor

    @staticmethod
    def read(folder: Path, size: int) -> "Images":
        files, classes = sorted(folder.glob("*/*")), sorted(path.name for path in folder.iterdir())
        resized = [Image.open(file).convert("RGB").resize((size, size), Image.Resampling.BILINEAR) for file in files]
        pixels = torch.from_numpy(numpy.stack(resized)) / 255
        pixels = (pixels - torch.tensor([0.485, 0.456, 0.406])) / torch.tensor([0.229, 0.224, 0.225])
        return Images(pixels, torch.tensor([classes.index(file.parent.name) for file in files]))

    def own(self, indices: torch.Tensor) -> tuple[torch.Tensor, torch.Tensor]:
        """Returns this rank's share of some images."""
        indices = indices.tensor_split(dist.get_world_size())[dist.get_rank()]
        return self.pixels[indices].permute(0, 3, 1, 2), self.labels[indices]


class Trainer:
    def __init__(self, given: argparse.Namespace, classes: int, exchange: str) -> None:
        self.model = timm.create_model(
            given.model, pretrained=True, pretrained_cfg_overlay={"file": given.weights}, num_classes=classes
        ).to(memory_format=torch.channels_last)
        self.wrapped = self.model
        if dist.get_world_size() > 1:
            self.wrapped = torch.nn.parallel.DistributedDataParallel(
                self.model, gradient_as_bucket_view=True, broadcast_buffers=False, bucket_cap_mb=4
            )
        if "fp16" in exchange:
            self.wrapped.register_comm_hook(None, default_hooks.fp16_compress_hook)
        if given.lr == NOTEBOOK:
            rates = {getattr(self.model, name): rate for name, rate in NOTEBOOK_RATES.items()}
        else:
            rates = {self.model: float(given.lr)}
        groups = [{"params": list(module.parameters()), "lr": rate} for module, rate in rates.items()]
        self.smoothing = 0.0 if given.lr == NOTEBOOK else 0.1
        options = {"weight_decay": 0.0 if given.lr == NOTEBOOK else 0.05, "fused": True}
        if "ZeRO" in exchange:
            self.optimizer = ZeroRedundancyOptimizer(groups, torch.optim.AdamW, **options)
        else:
            self.optimizer = torch.optim.AdamW(groups, **options)

    def step(self, images: torch.Tensor, labels: torch.Tensor) -> float:
        """Returns the seconds that it took."""
        began = time.monotonic()
        self.model.train()
        torch.nn.functional.cross_entropy(self.wrapped(images), labels, label_smoothing=self.smoothing).backward()
        self.optimizer.step()
        self.optimizer.zero_grad()
        return time.monotonic() - began

    def evaluate(self, images: Images, indices: torch.Tensor) -> list[float]:
        """Returns the loss and the accuracy."""
        self.model.eval()
        sums = torch.zeros(2)
        with torch.no_grad():
            for pixels, labels in map(images.own, indices.split(128)):
                logits = self.model(pixels)
                sums[0] += torch.nn.functional.cross_entropy(logits, labels, reduction="sum")
                sums[1] += (logits.argmax(1) == labels).sum()
        dist.all_reduce(sums)
        return list((sums / len(indices)).tolist())

    def save_checkpoint(self) -> None:
        if isinstance(self.optimizer, ZeroRedundancyOptimizer):
            self.optimizer.consolidate_state_dict()
        if dist.get_rank() == 0:
            save([self.model.state_dict(), self.optimizer.state_dict()], "checkpoint.pth")


def save(state: Any, name: str) -> None:
    with Path(name).open("wb") as file:
        torch.save(state, file)
        file.flush()
        os.fsync(file.fileno())


def fastest_exchange(given: argparse.Namespace, images: Images, classes: int) -> str:
    """The first two steps do not count, because DistributedDataParallel rebuilds its buckets in the second."""
    seconds = torch.zeros(len(EXCHANGES))
    batch = images.own(torch.arange(min(given.batch_size, len(images.labels))))
    for index, exchange in enumerate(EXCHANGES):
        trainer = Trainer(given, classes, exchange)
        seconds[index] = min([trainer.step(*batch) for _ in range(2 + TIMED_STEPS)][2:])
    dist.all_reduce(seconds)
    return EXCHANGES[int(seconds.argmin())]


def train(given: argparse.Namespace) -> dict[str, Any]:
    images, test = (Images.read(given.data / part, given.image_size) for part in ("train", "test"))
    classes, began = int(images.labels.max()) + 1, time.monotonic()
    exchange = fastest_exchange(given, images, classes) if given.world_size > 1 else EXCHANGES[0]
    tuning = time.monotonic() - began
    torch.manual_seed(given.seed)
    fifth = len(images.labels) // 5
    held_out = fifth if given.lr == NOTEBOOK else min(fifth, MAX_VALIDATION_IMAGES)
    validation, training = torch.randperm(len(images.labels)).tensor_split([held_out])
    trainer, steps, lowest = Trainer(given, classes, exchange), math.ceil(len(training) / given.batch_size), math.inf
    if given.lr == NOTEBOOK:
        schedule = torch.optim.lr_scheduler.ConstantLR(trainer.optimizer, factor=1.0)
    else:
        schedule = torch.optim.lr_scheduler.OneCycleLR(
            trainer.optimizer, float(given.lr), given.epochs * steps, pct_start=1 / given.epochs,
            cycle_momentum=False,
        )  # fmt: skip
    unsaved_best: dict[str, torch.Tensor] = {}
    began = time.monotonic()
    for epoch in range(1, given.epochs + 1):
        for batch in training[torch.randperm(len(training))].tensor_split(steps):
            trainer.step(*images.own(batch))
            schedule.step()
        loss, _ = trainer.evaluate(images, validation)
        seconds = time.monotonic() - began
        if loss < lowest and given.rank == 0:
            unsaved_best = {name: tensor.clone() for name, tensor in trainer.model.state_dict().items()}
        lowest = min(lowest, loss)
        if given.lr == NOTEBOOK or epoch in (1, given.epochs) or (epoch % 2 and epoch != given.epochs - 1):
            if unsaved_best:
                save(unsaved_best, "best.pth")
            unsaved_best = {}
            trainer.save_checkpoint()
    _, accuracy = trainer.evaluate(test, torch.arange(len(test.labels)))
    return {
        "training": seconds, "validation_loss": lowest, "test_accuracy": accuracy, "choice": exchange, "tuning": tuning
    }  # fmt: skip


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    for name, kind in {"data": Path, "model": str, "weights": str, "address": str, "lr": str}.items():
        parser.add_argument(f"--{name}", type=kind, required=True)
    for name in ("epochs", "image-size", "seed", "rank", "world-size"):
        parser.add_argument(f"--{name}", type=int, required=True)
    parser.add_argument("--batch-size", type=int, default=32)
    given = parser.parse_args()
    torch.set_num_threads(1)
    dist.init_process_group("gloo", f"tcp://{given.address}:7000", rank=given.rank, world_size=given.world_size)
    Path("result.json").write_text(json.dumps(train(given)))
    dist.barrier()
    # The interpreter's shutdown can deadlock with Gloo's threads.
    os._exit(0)


if __name__ == "__main__":
    main()
