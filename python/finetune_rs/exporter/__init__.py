"""Converts a PyTorch module to a model file for `coordinator --model FILE`.

    module ─▶ cut ─▶ backbone ─▶ trace ─▶ stages ─▶ verify ─▶ model file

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
from ..image_sizes import stored_size
from .backbone import Backbone, plain_copy
from .calls import eagerly
from .cut import Findings, examine
from .normalization import Normalization, find_normalization
from .restore import Classifier, load, read
from .stages import Writer, stored
from .trace import Node, as_evaluated, trace
from .verify import Reference

# Pickles of `torch_model()` may name `Classifier` as a member of this package.
__all__ = ["Classifier", "load", "quiet", "read", "save"]

File = str | os.PathLike[str]
# The coordinator refuses a larger model.
MAX_WEIGHTS = 1 << 30


def save(
    module: nn.Module,
    path: File,
    *,
    image_size: int | tuple[int, int] | None = None,
    mean: Sequence[float] | None = None,
    std: Sequence[float] | None = None,
    pretrained: bool | None = None,
    classifier: str | None = None,
    name: str | None = None,
) -> None:
    """Implements `export_model`. The module is not changed."""
    defaults = getattr(module, "pretrained_cfg", {})
    own_size = getattr(getattr(module, "patch_embed", None), "img_size", None)
    given = image_size or (own_size if isinstance(own_size, tuple) else defaults.get("input_size", [224])[-1])
    size = (given[0], given[1]) if isinstance(given, Sequence) else (given, given)
    with torch.random.fork_rng(devices=[]), torch.enable_grad(), eagerly(), quiet():
        torch.default_generator.manual_seed(0)
        images = torch.randn(2, 3, *size)
        findings, normalization = observe(module, images, classifier, pretrained)
        backbone = Backbone(module, images, findings.cut)
        tensors = {key: stored(tensor) for key, tensor in backbone.tensors().items()}
        architecture = describe(backbone, size) | findings.cut.entries()
    doubts = list(findings.warnings)
    if normalization.warning and (mean is None or std is None):
        doubts.append(normalization.warning)
    if backbone.has_autocast:
        doubts.append("the model's regions that turn torch.autocast on are ignored: --precision applies to them")
    for doubt in doubts:
        warnings.warn(doubt, stacklevel=3)
    name = name or defaults.get("architecture") or type(module).__name__
    architecture["name"] = re.sub(r"[^A-Za-z0-9_.-]", "_", name)[:100]
    metadata = {
        "architecture": json.dumps(architecture, separators=(",", ":")),
        "pretrained": json.dumps(findings.is_pretrained),
    }
    lists = {"warnings": doubts, "untrained_groups": groups_of(findings.untrained, architecture)}
    metadata |= {key: json.dumps(items) for key, items in lists.items() if items}
    for key, stated, found in (("mean", mean, normalization.mean), ("std", std, normalization.std)):
        if (values := found if stated is None else stated) is not None:
            metadata[key] = json.dumps([float(value) for value in values])
    if mean is None and std is None:
        metadata["normalization_source"] = normalization.source
    # The rename keeps an interrupted export from leaving a truncated file.
    partial = Path(f"{os.fspath(path)}.{os.getpid()}.part")
    partial.write_bytes(safetensors.torch.save(tensors, metadata))
    partial.replace(path)


def observe(
    module: nn.Module, images: torch.Tensor, classifier: str | None, pretrained: bool | None
) -> tuple[Findings, Normalization]:
    """Runs a copy of the module, to learn where its features are and which input it expects."""
    size = (images.shape[2], images.shape[3])
    try:
        module = plain_copy(module)
        return examine(module, images, classifier, pretrained), find_normalization(module, size)
    except ExportError:
        raise
    except Exception as error:
        cause = str(error).strip().partition("\n")[0]
        raise ExportError(f"the model fails on RGB images with image_size {stored_size(size)}: {cause}") from error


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


def describe(backbone: Backbone, size: tuple[int, int]) -> dict[str, Any]:
    """Returns the architecture, after comparing it with the eager backbone."""
    if not backbone.tensors():
        raise ExportError("the model has no weights below its classifier")
    if (weights := sum(tensor.numel() for tensor in backbone.tensors().values())) > MAX_WEIGHTS:
        raise ExportError(f"the model has {weights:,} weights, and the limit is {MAX_WEIGHTS:,}")
    if names := [name for name, tensor in backbone.tensors().items() if not tensor.isfinite().all()]:
        raise ExportError(
            f"`{names[0]}` holds values that are infinite or NaN; make them finite, as with nan_to_num_()"
        )
    reference, images = Reference(backbone, size), torch.randn(2, 3, *size)
    with FlopCounterMode(display=False) as counter:
        backbone.eval()(images.clone())
    train = trace(backbone.train(), images)

    def with_evaluation(nodes: list[Node]) -> dict[str, Any] | None:
        writer, classifier = Writer(reference.tensors, set(reference.gradients)), backbone.classifier_name()
        described = {
            "format": 1,
            "image_size": stored_size(size),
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
    others = ((48, 48), (77, 77), (size[0] + 32, size[1] + 32), (48, 112))
    resizable = all(reference.evaluates_alike(architecture, other) for other in others)
    # bfloat16 is slow on many CPUs.
    error = reference.autocast_error(architecture, min(size, (48, 48)) if resizable else size)
    return {**architecture, "resizable": resizable} | ({"autocast_error": error} if error else {})


def groups_of(layers: list[str], architecture: dict[str, Any]) -> list[str]:
    """Returns the parameter groups that hold a tensor of one of these layers."""
    prefixes = tuple(f"{layer}." for layer in layers)
    return [
        stage["name"]
        for stage in architecture["stages"]
        if any(tensor["name"].startswith(prefixes) for tensor in stage["tensors"])
    ]
