"""Converts between PyTorch modules and the files of a run. PyTorch is imported on first use."""

from __future__ import annotations

import json
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING

from . import buckets
from .errors import ExportError
from .programs import StrPath

if TYPE_CHECKING:
    from torch.nn import Module

# The limit of the safetensors format.
_MAX_HEADER_BYTES = 100_000_000


def export_model(
    module: Module,
    path: StrPath,
    *,
    image_size: int | tuple[int, int] | None = None,
    mean: Sequence[float] | None = None,
    std: Sequence[float] | None = None,
    pretrained: bool | None = None,
    classifier: str | None = None,
) -> None:
    """Writes `module` to a `.safetensors` file that `coordinator --model FILE` trains, or raises `ExportError`.

    Args:
        image_size: The side of a square input, or (height, width). The default is that of a timm model, or else 224.
        mean, std: The normalization of the input. The default is that of a timm model in `module`, none if `module`
            normalizes the images itself, or else ImageNet's.
        pretrained: Whether the weights have been trained. By default, this is inferred from their values.
        classifier: The name of the submodule that the new head replaces, together with all that follows it. By
            default, this is inferred from a forward pass.
    """
    if buckets.is_url(name := buckets.checked(path)):
        raise ExportError(f"a model file cannot be written to a bucket; use a local path, and copy the file to {name}")
    from . import exporter

    exporter.save(module, path, image_size=image_size, mean=mean, std=std, pretrained=pretrained, classifier=classifier)


def metadata(path: StrPath) -> dict[str, str]:
    """Returns the metadata of a safetensors file, and nothing for any other path."""
    try:
        with open(path, "rb") as file:
            length = int.from_bytes(file.read(8), "little")
            return dict(json.loads(file.read(min(length, _MAX_HEADER_BYTES)))["__metadata__"])
    except (OSError, ValueError, KeyError, TypeError):
        return {}


def load(weights: Path, module: Module | None) -> Module:
    """Returns the model of a run's `best.safetensors` in eval mode."""
    if "architecture" in metadata(weights):
        from .exporter import restore

        return restore.load(weights, module)
    if metadata(weights).get("head") == "multilayer":
        card = weights.with_name("model-card.md")
        raise ExportError(
            f"timm's models have no multilayer head; {card} has the lines that load it beside timm, and"
            " timm_compatible=True avoids that head"
        )
    if module is not None:
        raise ExportError(f"the run in {weights.parent} trained a built-in model; call torch_model() without a module")
    file = weights.with_name("config.json")
    if not file.is_file():
        raise ExportError(f"{file} is missing: a run writes it when it ends, except for `tiny`, which timm lacks")
    try:
        import timm
    except ModuleNotFoundError as error:
        raise ExportError("torch_model() needs timm for a built-in model: pip install timm") from error
    from safetensors.torch import load_file

    # The weights are loaded by name, because the directory may hold exports of them too.
    model: Module = timm.create_model(f"local-dir:{weights.parent}")
    model.load_state_dict(load_file(weights))
    return model.eval()


def takes_arrays(weights: Path) -> bool:
    """Returns whether the model in this file reads measurements, which no picture format can hold."""
    return not {"bands", "intensity_range"}.isdisjoint(metadata(weights))
