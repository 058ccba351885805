"""Compares one training step of the worker's interpreter with eager PyTorch."""

import copy
import subprocess
from pathlib import Path

import torch
from finetune_rs.exporter.backbone import Backbone, pooled
from safetensors.torch import load_file, save_file
from torch import Tensor, nn

BATCH, CLASSES = 4, 5
TOLERANCE = 1e-4
# Untrained networks with BatchNorm amplify rounding errors, and one that flips a ReLU changes all earlier gradients.
# Beyond the tolerance, an error may be this many times that which a relative change of NUDGE in the images causes.
AMPLIFIED, NUDGE = 10, 1e-5
# In bf16, the distance from PyTorch's results in fp32 may be this many times that of PyTorch's own autocast.
BF16_FACTOR = 3


def eager(backbone: Backbone, inputs: dict[str, Tensor], bf16: bool = False) -> dict[str, Tensor]:
    """Returns what worker/examples/gradients.rs writes, without the classifier's entries."""
    backbone = copy.deepcopy(backbone)

    def logits() -> Tensor:
        with torch.autocast("cpu", torch.bfloat16, enabled=bf16):
            features = pooled(backbone(inputs["images"].clone()))
            return nn.functional.linear(features, inputs["weight"], inputs["bias"]).float()

    with torch.no_grad():
        results = {"logits.eval": logits()}
    backbone.train()
    results["logits.train"] = logits()
    torch.autograd.backward(nn.functional.cross_entropy(results["logits.train"], inputs["labels"]))
    tensors = backbone.tensors()
    return results | tensors | {f"grad.{name}": of.grad for name, of in tensors.items() if of.grad is not None}


@torch.no_grad()
def errors(actual: dict[str, Tensor], expected: dict[str, Tensor]) -> dict[str, float]:
    """Returns the relative L2 errors of the logits in each mode, of all gradients, and of BatchNorm's buffers."""
    kinds = {"eval": "logits.eval", "train": "logits.train", "gradients": "grad.", "statistics": ".running_"}
    found = {}
    for kind, part in kinds.items():
        names = [name for name in expected if part in name]
        error = sum(float((actual[name] - expected[name]).double().square().sum()) for name in names)
        found[kind] = (error / (sum(float(expected[name].double().square().sum()) for name in names) or 1)) ** 0.5
    return found


def compare(module: nn.Module, file: Path, size: int, programs: Path, bf16: bool = False) -> tuple[bool, dict[str, float]]:
    """Returns whether the model `file` computes the same as `module`, which must draw no random numbers, and the errors."""
    images = torch.randn(BATCH, 3, size, size)
    backbone = Backbone(module, images[:2])
    with torch.no_grad():
        head = nn.Linear(backbone(images[:1]).shape[1], CLASSES)
    inputs = {"images": images, "labels": torch.arange(BATCH), **head.state_dict()}
    given, written = file.with_name("inputs.safetensors"), file.with_name("outputs.safetensors")
    save_file(inputs, given)
    command: list[str | Path] = [programs / "examples/gradients", file, given, written, *["bf16"] * bf16]
    ran = subprocess.run(command, capture_output=True, text=True, check=False)
    if ran.returncode:
        raise RuntimeError(ran.stderr[:400])
    expected = eager(backbone, inputs)
    found = errors(load_file(written), expected)
    if bf16:
        rounding = errors(eager(backbone, inputs, bf16), expected)
        return all(found[kind] <= max(TOLERANCE, BF16_FACTOR * rounding[kind]) for kind in found), found
    if all(error <= TOLERANCE for error in found.values()):
        return True, found
    noise = errors(eager(backbone, inputs | {"images": images * (1 + NUDGE * torch.randn_like(images))}), expected)
    return all(found[kind] <= max(TOLERANCE, AMPLIFIED * noise[kind]) for kind in found), found
