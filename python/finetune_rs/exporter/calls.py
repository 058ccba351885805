"""Observes a module's forward pass: which layers it calls, and what it returns."""

import contextlib
import sys
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

import torch
from torch import Tensor, nn

from ..errors import ExportError

# The layers that mix channels, as opposed to normalization layers and activations.
PROJECTIONS = (nn.Linear, nn.Conv1d, nn.Conv2d, nn.Conv3d)


@dataclass(frozen=True, eq=False)
class Call:
    """One call of a layer that has a weight."""

    name: str
    layer: nn.Module
    input: Tensor
    output: Tensor

    def is_projection(self) -> bool:
        return isinstance(self.layer, PROJECTIONS)

    def is_within(self, name: str) -> bool:
        """Returns whether the layer is the submodule `name`, or a part of it."""
        return not name or f"{self.name}.".startswith(f"{name}.")


def eagerly() -> contextlib.AbstractContextManager[object]:
    """Suspends `torch.compile`, whose code ignores hooks that are added later."""
    # Nothing is compiled before this import, which takes seconds.
    return torch.compiler.set_stance("force_eager") if "torch._dynamo" in sys.modules else contextlib.nullcontext()


@torch.no_grad()
def record(module: nn.Module, images: Tensor) -> tuple[list[Call], Any]:
    """Returns the calls in their order, and the module's output."""
    names = {layer: name for name, layer in module.named_modules() if isinstance(getattr(layer, "weight", 0), Tensor)}
    calls: list[Call] = []

    def add(layer: nn.Module, inputs: tuple[Any, ...], output: Any) -> None:
        if inputs and isinstance(inputs[0], Tensor) and isinstance(output, Tensor):
            # Later operators may change either tensor in place.
            calls.append(Call(names[layer], layer, inputs[0].clone(), output.clone()))

    with contextlib.ExitStack() as hooks:
        for layer in names:
            hooks.enter_context(layer.register_forward_hook(add))
        return calls, module(images.clone())


def parts(output: Any) -> dict[Any, Tensor]:
    """Returns the tensors in a module's output by their key or index. A plain tensor has the key `None`."""
    if isinstance(output, Mapping):
        items = dict(output.items())
    else:
        items = dict(enumerate(output)) if isinstance(output, (tuple, list)) else {None: output}
    return {key: part for key, part in items.items() if isinstance(part, Tensor)}


def main_output(output: Any) -> Tensor:
    """Selects the logits or features among the outputs of a module, such as a `ModelOutput` of transformers."""
    if isinstance(output, Mapping):
        keys = [key for key in ("logits", "pooler_output", *output) if output.get(key) is not None]
        output = output[keys[0]]
    elif isinstance(output, (tuple, list)):
        # A list of feature maps ends with the deepest one, whereas auxiliary logits follow the main ones.
        output = output[-1 if all(getattr(part, "ndim", 0) == 4 for part in output) else 0]
    if not isinstance(output, Tensor) or not 1 <= output.dim() <= 4:
        raise ExportError("the model must return logits or features with 1 to 4 dimensions")
    return output
