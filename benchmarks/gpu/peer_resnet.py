"""torchvision's ResNets as functions of a state dict. Importing torchvision or timm would take seconds."""

import torch  # type: ignore[import-not-found]
from torch import Tensor
from torch.nn import functional  # type: ignore[import-not-found]

# The blocks of each layer, and whether they are bottlenecks.
MODELS = {"resnet18": ((2, 2, 2, 2), False), "resnet50": ((3, 4, 6, 3), True)}


def create(model: str, classes: int, device: str) -> dict[str, Tensor]:
    """Returns random weights and initial statistics."""
    depths, is_bottleneck = MODELS[model]
    state = {}

    def add(conv: str, norm: str, inputs: int, outputs: int, side: int) -> None:
        weight = torch.empty(outputs, inputs, side, side, device=device, memory_format=torch.channels_last)
        state[f"{conv}.weight"] = weight.normal_(std=(2 / (outputs * side**2)) ** 0.5)
        for name, value in [("weight", 1.0), ("bias", 0.0), ("running_mean", 0.0), ("running_var", 1.0)]:
            state[f"{norm}.{name}"] = torch.full([outputs], value, device=device)

    add("conv1", "bn1", 3, 64, 7)
    channels = 64
    for layer, depth in enumerate(depths, 1):
        width = 32 << layer
        shapes = [(width, 1), (width, 3), (4 * width, 1)] if is_bottleneck else [(width, 3), (width, 3)]
        for block in range(depth):
            prefix, inputs = f"layer{layer}.{block}", channels
            for number, (outputs, side) in enumerate(shapes, 1):
                add(f"{prefix}.conv{number}", f"{prefix}.bn{number}", channels, outputs, side)
                channels = outputs
            if inputs != channels:
                add(f"{prefix}.downsample.0", f"{prefix}.downsample.1", inputs, channels, 1)
    bound = channels**-0.5
    state["fc.weight"] = torch.empty(classes, channels, device=device).uniform_(-bound, bound)
    state["fc.bias"] = torch.zeros(classes, device=device)
    return {name: tensor.requires_grad_("running" not in name) for name, tensor in state.items()}


def forward(model: str, state: dict[str, Tensor], x: Tensor, training: bool) -> Tensor:
    depths, is_bottleneck = MODELS[model]

    def unit(conv: str, norm: str, x: Tensor, stride: int) -> Tensor:
        weight = state[f"{conv}.weight"]
        x = functional.conv2d(x, weight, stride=stride, padding=weight.shape[-1] // 2)
        statistics = state[f"{norm}.running_mean"], state[f"{norm}.running_var"]
        return functional.batch_norm(x, *statistics, state[f"{norm}.weight"], state[f"{norm}.bias"], training)

    x = functional.max_pool2d(unit("conv1", "bn1", x, 2).relu_(), 3, 2, 1)
    for layer, depth in enumerate(depths, 1):
        for block in range(depth):
            prefix, shortcut = f"layer{layer}.{block}", x
            stride = 2 if layer > 1 and block == 0 else 1
            if f"{prefix}.downsample.0.weight" in state:
                shortcut = unit(f"{prefix}.downsample.0", f"{prefix}.downsample.1", x, stride)
            strides = [1, stride, 1] if is_bottleneck else [stride, 1]
            for number, own in enumerate(strides, 1):
                x = unit(f"{prefix}.conv{number}", f"{prefix}.bn{number}", x, own)
                x = (x.add_(shortcut) if number == len(strides) else x).relu_()
    return functional.linear(functional.adaptive_avg_pool2d(x, 1).flatten(1), state["fc.weight"], state["fc.bias"])
