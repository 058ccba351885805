"""Tells from the values of weights whether they have been trained."""

from collections.abc import Iterable

import torch
from torch import Tensor, nn


def looks_trained(layers: Iterable[nn.Module]) -> bool:
    """Returns whether half of the normalization layers, or else of the biases, have left their initial values."""
    norms, biases = [], []
    for layer in layers:
        weight, bias = getattr(layer, "weight", None), getattr(layer, "bias", None)
        if not isinstance(weight, Tensor) or weight.numel() < 2:
            continue
        values = bias if isinstance(bias, Tensor) else weight
        if weight.dim() == 1:
            norms.append(varies(values))
        elif values is bias:
            biases.append(varies(values) and bool(values.abs().max() > default_bound(weight)))
    return 2 * sum(norms or biases) >= max(len(norms or biases), 1)


@torch.no_grad()
def is_untrained(layer: nn.Module) -> bool:
    """Returns whether one layer looks as the initializers of `torch.nn.init` leave it."""
    weight, bias = layer.weight, getattr(layer, "bias", None)
    assert isinstance(weight, Tensor)
    if weight.dim() < 2 or not varies(weight):
        return not varies(bias if isinstance(bias, Tensor) else weight)
    if isinstance(bias, Tensor) and varies(bias):
        # The first steps of training push a few values just beyond the default range. Other initializers, which
        # often leave the bias alone, exceed it by more.
        bound = default_bound(weight)
        if bias.abs().max() > bound or bound < weight.abs().max() < 1.2 * bound:
            return False
    return is_noise(weight.flatten(1))


def varies(values: Tensor) -> bool:
    return bool(values.min() != values.max())


def default_bound(weight: Tensor) -> float:
    """Returns the bound of the uniform distribution from which PyTorch draws a layer's weight and bias."""
    return float(weight[0].numel() ** -0.5)


def is_noise(matrix: Tensor) -> bool:
    """Returns whether the entries may be independent draws from one normal or uniform distribution.

    Training gives a matrix heavy tails, or a few dominant directions.
    """
    matrix = matrix / matrix.square().mean().sqrt()
    # The kurtosis of n normal draws is 3, with a standard error of sqrt(24 / n).
    if matrix.pow(4).mean() > 3 + 5 * (24 / matrix.numel()) ** 0.5:
        return False
    # Power iteration finds the largest singular value, which for noise is at most about sqrt(rows) + sqrt(columns).
    direction = matrix.abs().sum(0)
    for _ in range(20):
        direction = nn.functional.normalize(matrix.T @ (matrix @ direction), dim=0)
    return bool((matrix @ direction).norm() <= 1.1 * sum(length**0.5 for length in matrix.shape))
