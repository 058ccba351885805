"""Separates the backbone of a module from its classifier."""

import copy
from collections.abc import Mapping
from typing import Any

import torch
from torch import Tensor, nn

from ..errors import ExportError


class Backbone(nn.Module):
    """A float32 copy of a module on the CPU. It returns the features below the module's classifier.

    The classifier is the `nn.Linear` whose output the module returns, possibly scaled or as probabilities. Without one,
    the module's own output serves as the features.
    """

    def __init__(self, module: nn.Module, images: Tensor) -> None:
        super().__init__()
        # Only leaves of the autograd graph can be copied, and `weight_norm` stores another tensor.
        attributes = (value for layer in module.modules() for value in vars(layer).values())
        detached = {
            id(value): value.detach() for value in attributes if isinstance(value, Tensor) and not value.is_leaf
        }
        self.module = copy.deepcopy(module, detached).cpu().float().eval()
        self.has_autocast = False  # Tracing sets this.
        self.classifier = find_classifier(self.module, images)
        if self.classifier is None and (reset := getattr(self.module, "reset_classifier", None)):
            # timm can also remove convolutional and distilled classifiers.
            reset(0)
        for layer in self.module.modules():
            if isinstance(layer, nn.modules.batchnorm._BatchNorm) and layer.momentum is None:
                # A cumulative average reads the batch counter, which cannot be traced.
                layer.momentum = 0.1

    def forward(self, images: Tensor) -> Tensor:
        """Returns `[B, C]`, or a feature map `[B, C, H, W]` that is still to be pooled."""
        if self.classifier is None:
            output = main_output(self.module(images))
            return output.mean(1) if output.dim() == 3 else output
        inputs: list[Tensor] = []
        classifier = self.module.get_submodule(self.classifier)
        with classifier.register_forward_pre_hook(lambda _, arguments: inputs.append(arguments[0])):
            self.module(images)
        return inputs[-1].flatten(1)

    def classifier_name(self) -> str:
        """Returns the name of the new classifier: that of the old one, or one that the module does not use."""
        return self.classifier or ("finetune_head" if hasattr(self.module, "head") else "head")

    def tensors(self) -> dict[str, Tensor]:
        """Returns the state dict without the classifier. Tied weights appear under their first name only."""
        unique: dict[int, tuple[str, Tensor]] = {}
        for name, tensor in self.module.state_dict(keep_vars=True).items():
            if isinstance(tensor, Tensor) and not name.startswith(f"{self.classifier_name()}."):
                unique.setdefault(id(tensor), (name, tensor))
        return dict(unique.values())

    def looks_trained(self) -> bool:
        """Returns whether half of the normalization layers, or else of the biases, have left their initial values."""
        norms, biases = [], []
        for layer in self.module.modules():
            weight, bias = getattr(layer, "weight", None), getattr(layer, "bias", None)
            if not isinstance(weight, Tensor) or weight.numel() < 2:
                continue
            values = bias if isinstance(bias, Tensor) else weight
            varies = bool(values.min() != values.max())
            if weight.dim() == 1:
                norms.append(varies)
            elif values is bias:
                # PyTorch draws a bias from a uniform distribution with the bound 1 / sqrt(fan_in).
                biases.append(varies and bool(values.abs().max() > weight[0].numel() ** -0.5))
        return 2 * sum(norms or biases) >= max(len(norms or biases), 1)


def pooled(features: Tensor) -> Tensor:
    """Applies global average pooling to a feature map, and leaves a batch of vectors as it is."""
    return nn.functional.adaptive_avg_pool2d(features, 1).flatten(1) if features.dim() == 4 else features


def main_output(output: Any) -> Tensor:
    """Selects the logits or features among the outputs of a module, such as a `ModelOutput` of transformers."""
    if isinstance(output, Mapping):
        keys = [key for key in ("logits", "pooler_output", *output) if output.get(key) is not None]
        output = output[keys[0]]
    elif isinstance(output, (tuple, list)):
        # A list of feature maps ends with the deepest one, whereas auxiliary logits follow the main ones.
        output = output[-1 if all(getattr(part, "ndim", 0) == 4 for part in output) else 0]
    if not isinstance(output, Tensor) or output.dim() not in (2, 3, 4):
        raise ExportError("the model must return logits or features with 2 to 4 dimensions")
    return output


@torch.no_grad()
def find_classifier(module: nn.Module, images: Tensor) -> str | None:
    names: dict[nn.Module, str] = {
        layer: name for name, layer in module.named_modules() if isinstance(layer, nn.Linear)
    }
    calls: list[tuple[str, Tensor]] = []
    hooks = [layer.register_forward_hook(lambda of, _, out: calls.append((names[of], out.clone()))) for layer in names]
    returned = module(images)
    for hook in hooks:
        hook.remove()
    parts = (
        returned.values()
        if isinstance(returned, Mapping)
        else returned
        if isinstance(returned, (tuple, list))
        else [returned]
    )
    outputs = [part.reshape(len(part), -1) for part in parts if isinstance(part, Tensor) and part.dim() in (1, 2)]
    for name, result in reversed(calls):
        logits = result.reshape(-1, result.shape[-1])
        # With multi-sample dropout the classifier is called several times, and in eval mode on the same features.
        is_last_layer = all(torch.equal(other, result) for of, other in calls if of == name)
        for output in (output for output in outputs if output.shape == logits.shape and is_last_layer):
            forms = (
                logits,
                logits * (output.norm() / logits.norm()),
                logits.softmax(1),
                logits.log_softmax(1),
                logits.sigmoid(),
            )
            if any((output - form).norm() <= 1e-6 * output.norm() for form in forms):
                return name
    return None
