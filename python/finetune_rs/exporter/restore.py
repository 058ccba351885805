"""Turns the best weights of a run back into a PyTorch module."""

import copy
import json
import os
from typing import Any

import safetensors.torch
import torch
from torch import Tensor, nn

from ..errors import ExportError
from ..image_sizes import parse_size
from .backbone import Backbone, pooled
from .calls import eagerly
from .cut import Cut
from .ending import with_head
from .interpreter import Rebuilt


class Classifier(nn.Module):
    """A trained head above a module in which it has no place."""

    def __init__(self, backbone: Backbone, head: nn.Linear) -> None:
        super().__init__()
        self.backbone, self.head = backbone, head

    def forward(self, images: Tensor) -> Any:
        return self.head(pooled(self.backbone(images)))


def read(path: str | os.PathLike[str]) -> tuple[dict[str, str], dict[str, Tensor]]:
    with safetensors.safe_open(path, "pt") as file:  # type: ignore[no-untyped-call, unused-ignore]
        return file.metadata(), safetensors.torch.load_file(path)


def load(weights_path: str | os.PathLike[str], module: nn.Module | None = None) -> nn.Module:
    """Returns a run's best model in eval mode: as a copy of the exported `module`, or else rebuilt from the file."""
    metadata, tensors = read(weights_path)
    architecture, size = json.loads(metadata["architecture"]), parse_size(metadata["image_size"])
    if module is None:
        return Rebuilt(architecture, tensors).eval()
    name, cut = architecture["classifier"], Cut.stored(architecture, module)
    backbone = Backbone(module, torch.zeros(2, 3, *size), cut)
    state = {part: tensors.pop(f"{name}.{part}") for part in ("weight", "bias")}
    if differing := tensors.keys() ^ backbone.tensors().keys():
        raise ExportError(f"the run has trained another module: only one of the two has `{min(differing)}`")
    # Only the classifier and the second names of tied weights are missing.
    backbone.module.load_state_dict(tensors, strict=False)
    head = nn.Linear(architecture["features"], len(state["bias"]))
    head.load_state_dict(state)
    task = metadata.get("task", "single-label")
    with eagerly():
        trained = with_head(backbone.module, name, copy.deepcopy(head), task, size) if cut.is_replaced else None
    return (Classifier(backbone, head) if trained is None else trained).eval()
