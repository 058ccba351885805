"""Runs the architecture of a model file in PyTorch, without the model's code."""

import base64
import contextlib
import math
from pathlib import Path
from typing import Any

import numpy
import torch
from torch import Tensor, nn

from ..errors import ExportError
from .backbone import pooled

# The coordinator and the workers are compiled with the same list.
OPERATORS = set(Path(__file__).with_name("operators.txt").read_text().split())
ATTENTION = "scaled_dot_product_attention.default"
DROPOUT = {"dropout.default", "feature_dropout.default"}
RANDOM = DROPOUT | {
    "bernoulli.default",
    "bernoulli.p",
    "rand.default",
    "rand_like.default",
    "randn.default",
    "randn_like.default",
    "uniform.default",
}


def features(architecture: dict[str, Any], tensors: dict[str, Tensor], images: Tensor, training: bool) -> Tensor:
    """Returns the classifier's input, `[B, features]`."""
    results: list[Any] = [[images]]

    def decoded(argument: Any) -> Any:
        match argument:
            case list():
                return [decoded(item) for item in argument]
            case {"result": [node, item]}:
                return results[node][item]
            case {"tensor": name}:
                return tensors[name]
            case {"constant": index}:
                constant = architecture["constants"][index]
                values = numpy.frombuffer(base64.b64decode(constant["data"]), "<i8" if constant["integer"] else "<f4")
                return torch.tensor(values.reshape(constant["shape"]), device=images.device)
            case {"batch": factor}:
                return factor * images.shape[0]
            case {"dtype": name}:
                return getattr(torch, name)
            case {"device": _}:
                return images.device
            case {"infinity": sign}:
                return sign * math.inf
        return argument

    for stage in architecture["stages"]:
        results = results[-1:]
        for node in stage["train" if training else "eval"]:
            if node["op"] not in OPERATORS:
                raise ExportError(f"the operator {node['op']} is not supported")
            name, overload = node["op"].split(".")
            op = getattr(getattr(torch.ops.aten, name), overload)
            given = list(zip(op._schema.arguments, decoded(node["args"])))
            keywords = {of.name: value for of, value in given if of.kwarg_only}
            suspends = node.get("without_autocast") and torch.is_autocast_enabled(images.device.type)
            with torch.autocast(images.device.type, enabled=False) if suspends else contextlib.nullcontext():
                output = op(*(value for of, value in given if not of.kwarg_only), **keywords)
            results.append([output] if isinstance(output, Tensor) else output)
    return pooled(results[-1][0])


class Rebuilt(nn.Module):
    """A trained classifier whose state dict has the names of the original module."""

    def __init__(self, architecture: dict[str, Any], tensors: dict[str, Tensor]) -> None:
        super().__init__()
        self._architecture = architecture
        roles = {tensor["name"]: tensor["role"] for stage in architecture["stages"] for tensor in stage["tensors"]}
        for name, tensor in tensors.items():
            *path, leaf = name.split(".")
            owner: nn.Module = self
            for part in path:
                if not hasattr(owner, part):
                    owner.add_module(part, nn.Module())
                owner = getattr(owner, part)
            if roles.get(name, "weight") in ("weight", "affine", "embedding"):
                owner.register_parameter(leaf, nn.Parameter(tensor))
            else:
                owner.register_buffer(leaf, tensor)

    def forward_features(self, images: Tensor) -> Tensor:
        return features(
            self._architecture, dict([*self.named_parameters(), *self.named_buffers()]), images, self.training
        )

    def forward(self, images: Tensor) -> Tensor:
        weight, bias = (self.get_parameter(f"{self._architecture['classifier']}.{part}") for part in ("weight", "bias"))
        return nn.functional.linear(self.forward_features(images), weight, bias)
