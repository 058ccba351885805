"""Converts a PyTorch module to a model file for `coordinator --model FILE`, and trained weights back to a module.

    module ─▶ backbone ─▶ trace ─▶ stages ─▶ verify ─▶ model file

A model file is a `.safetensors` file with the state dict of the backbone. Its metadata holds the architecture as JSON.
"""

import contextlib
import io
import json
import logging
import os
import re
import warnings
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

import safetensors.torch
import torch
from torch import nn
from torch.utils.flop_counter import FlopCounterMode

from ..errors import ExportError
from .backbone import Backbone, pooled
from .interpreter import Rebuilt
from .stages import Writer, stored
from .trace import Node, as_evaluated, trace
from .verify import Reference

File = str | os.PathLike[str]
# The coordinator reads files of up to 1 GiB.
MAX_WEIGHTS = 1 << 28


def save(
    module: nn.Module,
    path: File,
    *,
    image_size: int | None = None,
    mean: Sequence[float] | None = None,
    std: Sequence[float] | None = None,
    pretrained: bool | None = None,
    name: str | None = None,
) -> None:
    """Implements `export_model`. The module is not changed."""
    defaults = getattr(module, "pretrained_cfg", {})
    own_size = getattr(getattr(module, "patch_embed", None), "img_size", None)
    size = image_size or (own_size if isinstance(own_size, tuple) else defaults.get("input_size", [224]))[-1]
    with torch.random.fork_rng(devices=[]), torch.enable_grad(), quiet():
        torch.default_generator.manual_seed(0)
        try:
            backbone = Backbone(module, torch.randn(2, 3, size, size))
        except Exception as error:
            cause = str(error).strip().partition("\n")[0]
            raise ExportError(f"the model fails on RGB images with image_size {size}: {cause}") from error
        tensors = {key: stored(tensor) for key, tensor in backbone.tensors().items()}
        is_pretrained = backbone.looks_trained() if pretrained is None else pretrained
        architecture = describe(backbone, size)
    if backbone.has_autocast:
        warnings.warn(
            "the model's torch.autocast regions are ignored: pass --precision fp32 if a part needs float32",
            stacklevel=3,
        )
    name = name or defaults.get("architecture") or type(module).__name__
    architecture["name"] = re.sub(r"[^A-Za-z0-9_.-]", "_", name)[:100]
    metadata = {
        "architecture": json.dumps(architecture, separators=(",", ":")),
        "pretrained": json.dumps(is_pretrained),
    }
    for key, given in {"mean": mean, "std": std}.items():
        if (values := defaults.get(key) if given is None else given) is not None:
            metadata[key] = json.dumps([float(value) for value in values])
    # The rename keeps an interrupted export from leaving a truncated file.
    partial = Path(f"{os.fspath(path)}.{os.getpid()}.part")
    partial.write_bytes(safetensors.torch.save(tensors, metadata))
    partial.replace(path)


@contextlib.contextmanager
def quiet() -> Iterator[None]:
    """Hides the graphs and warnings that PyTorch prints before it raises an error."""
    before = logging.root.manager.disable
    logging.disable()
    try:
        with contextlib.redirect_stderr(io.StringIO()):
            yield
    finally:
        logging.disable(before)


def describe(backbone: Backbone, size: int) -> dict[str, Any]:
    """Returns the architecture, after comparing it with the eager backbone."""
    if not backbone.tensors():
        raise ExportError("the model has no weights below its classifier")
    if (weights := sum(tensor.numel() for tensor in backbone.tensors().values())) > MAX_WEIGHTS:
        raise ExportError(f"the model has {weights:,} weights, and the limit is {MAX_WEIGHTS:,}")
    if names := [name for name, tensor in backbone.tensors().items() if not tensor.isfinite().all()]:
        raise ExportError(
            f"`{names[0]}` holds values that are infinite or NaN; make them finite, as with nan_to_num_()"
        )
    reference, images = Reference(backbone, size), torch.randn(2, 3, size, size)
    with FlopCounterMode(display=False) as counter:
        backbone.eval()(images.clone())
    train = trace(backbone.train(), images)

    def with_evaluation(nodes: list[Node]) -> dict[str, Any] | None:
        writer, classifier = Writer(reference.tensors, set(reference.gradients)), backbone.classifier_name()
        described = {
            "format": 1,
            "image_size": size,
            "features": reference.output.shape[1],
            "classifier": classifier,
            "flops": counter.get_total_flops() // len(images),
            "stages": writer.stages(train, nodes, classifier),
            "constants": writer.constants,
        }
        return described if reference.evaluates_alike(described, size) else None

    # Most models need no second trace, which would double the time.
    derived = as_evaluated(train)
    architecture = (derived and with_evaluation(derived)) or with_evaluation(trace(backbone.eval(), images))
    if not architecture and backbone.has_autocast:
        raise ExportError(
            "the model computes other outputs without its torch.autocast regions; remove them, and use --precision"
        )
    if not architecture:
        raise ExportError(
            "the traced model computes other outputs in eval mode, as when an image depends on its batch or squeeze() has no dim"
        )
    reference.check_training(architecture)
    resizable = all(reference.evaluates_alike(architecture, other) for other in (48, 77, size + 32))
    return {**architecture, "resizable": resizable}


def read(path: File) -> tuple[dict[str, str], dict[str, torch.Tensor]]:
    with safetensors.safe_open(path, "pt") as file:  # type: ignore[no-untyped-call, unused-ignore]
        return file.metadata(), safetensors.torch.load_file(path)


class Classifier(nn.Module):
    """A trained head above a module that has no classifier of its own."""

    def __init__(self, backbone: Backbone, head: nn.Linear) -> None:
        super().__init__()
        self.backbone, self.head = backbone, head

    def forward(self, images: torch.Tensor) -> Any:
        return self.head(pooled(self.backbone(images)))


def load(weights_path: File, module: nn.Module | None = None) -> nn.Module:
    """Returns a run's best model in eval mode: as a copy of the exported `module`, or else rebuilt from the file."""
    metadata, tensors = read(weights_path)
    architecture, size = json.loads(metadata["architecture"]), int(metadata["image_size"])
    if module is None:
        return Rebuilt(architecture, tensors).eval()
    backbone = Backbone(module, torch.linspace(-2, 2, 6 * size * size).view(2, 3, size, size))
    state = {part: tensors.pop(f"{architecture['classifier']}.{part}") for part in ("weight", "bias")}
    if differing := tensors.keys() ^ backbone.tensors().keys():
        raise ExportError(f"the run has trained another module: only one of the two has `{min(differing)}`")
    # Only the classifier and the second names of tied weights are missing.
    backbone.module.load_state_dict(tensors, strict=False)
    head = nn.Linear(architecture["features"], len(state["bias"]))
    head.load_state_dict(state)
    if backbone.classifier is None:
        return Classifier(backbone, head).eval()
    backbone.module.set_submodule(backbone.classifier, head)
    return backbone.module.eval()
