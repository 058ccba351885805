"""Decides where in a module the features are, which the new head reads."""

import contextlib
import itertools
from dataclasses import asdict, dataclass
from typing import Any

import torch
from torch import Tensor, nn

from ..errors import ExportError
from .calls import Call, main_output, parts, record
from .untrained import is_untrained, looks_trained

# An output of this many values may be an embedding, even if its layer has far more inputs.
EMBEDDING_WIDTH = 64
FEW_FEATURES = 8


@dataclass(frozen=True)
class Cut:
    """The place of the features."""

    layer: str | None = None
    """The layer whose input they are, or `None` for the module's output."""
    is_replaced: bool = False
    """Whether the head takes the place and the name of that layer."""
    is_transposed: bool = False
    """Whether they are a map `[B, H, W, C]` or tokens `[B, C, T]`."""

    @staticmethod
    def before(call: Call) -> "Cut":
        is_linear = isinstance(call.layer, nn.Linear)
        if is_linear and call.input.shape[1:].numel() == call.input.shape[-1]:
            return Cut(call.name, is_replaced=True)
        return Cut(call.name, is_transposed=call.input.dim() == (4 if is_linear else 3))

    @staticmethod
    def stored(architecture: dict[str, Any], module: nn.Module) -> "Cut":
        """Returns the cut with which `module` was exported."""
        if "cut" in architecture:
            return Cut(**architecture["cut"])
        name = architecture["classifier"]
        return Cut(name, is_replaced=True) if name in dict(module.named_modules()) else Cut()

    def entries(self) -> dict[str, Any]:
        """Returns what the architecture needs for `stored`, in addition to the name of the classifier."""
        return {} if self.is_replaced or self == Cut() else {"cut": asdict(self)}

    def features(self, module: nn.Module, images: Tensor) -> Tensor:
        """Returns `[B, C]`, or a feature map `[B, C, H, W]` that is still to be pooled."""
        if self.layer is None:
            found = main_output(module(images))
        else:
            inputs: list[Tensor] = []
            with module.get_submodule(self.layer).register_forward_pre_hook(lambda _, given: inputs.append(given[0])):
                module(images)
            found = inputs[-1]
        if self.is_replaced:
            return found.flatten(1)
        if found.dim() == 4:
            return found.permute(0, 3, 1, 2) if self.is_transposed else found
        if found.dim() == 3:
            return found.mean(2 if self.is_transposed else 1)
        return found.unsqueeze(1) if found.dim() == 1 else found


@dataclass(frozen=True)
class Findings:
    cut: Cut
    is_pretrained: bool
    warnings: list[str]
    untrained: list[str]
    """The layers below the cut that look untrained, although the others are pretrained."""


@torch.no_grad()
def examine(module: nn.Module, images: Tensor, classifier: str | None, pretrained: bool | None) -> Findings:
    """Finds the features of a module in eval mode. The last two arguments are those of `export_model`."""
    calls, output = record(module, images)
    cut = before_named(calls, classifier, images) if classifier else before_logits(calls, output)
    if cut is None and remove_classifier(module):
        calls, output = record(module, images)
        cut = at_output(module, calls, output)
    else:
        cut = cut or before_other_classifier(module, images, calls, output) or at_output(module, calls, output)
        if not classifier and pretrained is not False and (new := first_new_layer(module, images, calls, cut)):
            warning = (
                f"the layers from `{new.name}` on look untrained, so the new head replaces them; to keep them, name "
                "the last layer in export_model(classifier=...)"
            )
            cut = Cut.before(new)
            untrained = new_layers(below(calls, cut))
            return Findings(cut, True, [warning, *about_new_layers(untrained)], untrained)
    is_pretrained = looks_trained(module.modules()) if pretrained is None else pretrained
    warnings = about_few_features(below(calls, cut), cut.features(module, images.clone()).shape[1])
    untrained = new_layers(below(calls, cut)) if is_pretrained else []
    return Findings(cut, is_pretrained, warnings + about_new_layers(untrained), untrained)


def remove_classifier(module: nn.Module) -> bool:
    """Has a timm model remove its classifier, which may be convolutional or distilled. Returns whether it is one."""
    if reset := getattr(module, "reset_classifier", None):
        reset(0)
    return reset is not None


def below(calls: list[Call], cut: Cut) -> list[Call]:
    return list(itertools.takewhile(lambda call: call.name != cut.layer, calls))


def can_cut(call: Call, images: Tensor) -> bool:
    return call.is_projection() and 2 <= call.input.dim() <= 4 and len(call.input) == len(images)


def before_named(calls: list[Call], name: str, images: Tensor) -> Cut:
    for call in calls:
        if call.is_within(name) and can_cut(call, images):
            return Cut.before(call)
    raise ExportError(f"classifier `{name}` names no linear or convolutional layer that the model applies to its batch")


def before_logits(calls: list[Call], output: Any) -> Cut | None:
    """Finds the `nn.Linear` whose output the module returns, possibly scaled or as probabilities."""
    returned = [part.reshape(len(part), -1) for part in parts(output).values() if part.dim() in (1, 2)]
    for call in reversed(calls):
        if not isinstance(call.layer, nn.Linear):
            continue
        # With multi-sample dropout the classifier is called several times, and in eval mode on the same features.
        if not all(torch.equal(other.output, call.output) for other in calls if other.layer is call.layer):
            continue
        logits = call.output.reshape(-1, call.output.shape[-1])
        for part in (part for part in returned if part.shape == logits.shape):
            scaled = logits * (part.norm() / logits.norm())
            forms = logits, scaled, logits.softmax(1), logits.log_softmax(1), logits.sigmoid()
            if any((part - form).norm() <= 1e-6 * part.norm() for form in forms):
                return Cut(call.name, is_replaced=True)
    return None


def before_other_classifier(module: nn.Module, images: Tensor, calls: list[Call], output: Any) -> Cut | None:
    """Takes the last layer for a classifier, whatever follows it, if timm calls it one or the output is narrow."""
    last = next((call for call in reversed(calls) if call.is_projection()), None)
    if last is None or not can_cut(last, images):
        return None
    if last.layer in timm_classifiers(module):
        return Cut.before(last)
    whole = at_output(module, calls, output)
    outputs, inputs = whole.features(module, images.clone()).shape[1], weight_of(last).shape[1]
    is_narrow = outputs < EMBEDDING_WIDTH and 2 * outputs < inputs
    return Cut.before(last) if is_narrow and determines(module, images, calls, last, whole) else None


def timm_classifiers(module: nn.Module) -> set[nn.Module]:
    """Returns the layers of the classifiers of all timm models in `module`."""
    layers: set[nn.Module] = set()
    models: list[Any] = [model for model in module.modules() if hasattr(model, "pretrained_cfg")]
    for model in models:
        # The method is missing with `features_only`, and fails if the whole head has been replaced.
        with contextlib.suppress(AttributeError):
            found = model.get_classifier()
            layers.update(
                layer for head in (found if isinstance(found, tuple) else [found]) for layer in head.modules()
            )
    return layers


def at_output(module: nn.Module, calls: list[Call], output: Any) -> Cut:
    """Takes the module's output for the features, and finds the dimension of its channels."""
    shape = main_output(output).shape
    if len(shape) < 3:
        return Cut()
    width = next(reversed(widths(calls)), 0)
    if len(shape) == 4 and (shape[1] == shape[2]) != (shape[2] == shape[3]):
        # The images are square, and so is their map.
        are_channels_last = shape[1] == shape[2]
    elif (shape[1] == width) != (shape[-1] == width):
        are_channels_last = shape[-1] == width
    else:
        are_channels_last = len(shape) == 3 or any(getattr(of, "output_fmt", "") == "NHWC" for of in module.modules())
    return Cut(is_transposed=are_channels_last == (len(shape) == 4))


def first_new_layer(module: nn.Module, images: Tensor, calls: list[Call], cut: Cut) -> Call | None:
    """Finds the start of the untrained layers between a pretrained backbone and `cut`."""
    used = below(calls, cut)
    new = list(itertools.takewhile(lambda call: is_untrained(call.layer), reversed(used)))[::-1]
    start = len(used) - len(new)
    if not looks_trained(call.layer for call in used[:start]) or has_adapter(new):
        return None
    places = (call for call in new if can_cut(call, images))
    return next((call for call in places if determines(module, images, calls[start:], call, cut)), None)


def has_adapter(new: list[Call]) -> bool:
    """Returns whether a new layer starts at zero, as LoRA's do, and so leaves the pretrained features as they are."""
    return any(call.is_projection() and not weight_of(call).any() for call in new)


def determines(module: nn.Module, images: Tensor, calls: list[Call], call: Call, cut: Cut) -> bool:
    """Returns whether the features at `cut` depend on the images only through the input of `call`.

    Others of the `calls` may read that input too, as parallel heads do.
    """
    readers = {other.layer for other in calls if torch.equal(other.input, call.input)}
    if any(other.layer in readers and not torch.equal(other.input, call.input) for other in calls):
        return False
    expected = cut.features(module, images.clone())
    with contextlib.ExitStack() as hooks:
        for layer in readers:
            hooks.enter_context(layer.register_forward_pre_hook(lambda _, given: (call.input.clone(), *given[1:])))
        return torch.equal(cut.features(module, images.flip(0)), expected)


def weight_of(call: Call) -> Tensor:
    assert isinstance(call.layer.weight, Tensor)
    return call.layer.weight


def widths(calls: list[Call]) -> list[int]:
    """Returns the number of output channels of each layer, except of those whose weight is a scalar."""
    return [len(weight) for weight in map(weight_of, calls) if weight.dim()]


def new_layers(calls: list[Call]) -> list[str]:
    """Returns the names of the untrained layers among pretrained ones."""
    new = [
        call for call in calls if call.is_projection() and weight_of(call).requires_grad and is_untrained(call.layer)
    ]
    if not new or not looks_trained(call.layer for call in calls) or has_adapter(new):
        return []
    return list(dict.fromkeys(call.name for call in new))


def about_new_layers(names: list[str]) -> list[str]:
    if not names:
        return []
    listed = ", ".join(f"`{name}`" for name in names[:3]) + (f" and {len(names) - 3} more" if len(names) > 3 else "")
    warning = (
        f"the pretrained model has layers that look untrained ({listed}); a run trains them, unless you freeze "
        "them or ask for a linear probe"
    )
    return [warning]


def about_few_features(calls: list[Call], features: int) -> list[str]:
    widest = max(widths(calls), default=0)
    if features >= FEW_FEATURES or widest <= 2 * features:
        return []
    warning = (
        f"the head gets only {features} of up to {widest} features, so it probably reads predictions; name the first "
        "layer of the old classifier in export_model(classifier=...)"
    )
    return [warning]
