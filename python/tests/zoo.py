"""Small hand-written models, each with traits that an exporter can get wrong."""

import random

import torch
from torch import nn
from torch.nn import functional as F

SIZE = 36


class Block(nn.Module):
    def __init__(self, inputs, outputs, drop_path):
        super().__init__()
        self.conv = nn.Conv2d(inputs, outputs, 3, padding=1, bias=False)
        self.norm = nn.BatchNorm2d(outputs, eps=1e-2)
        self.shortcut = nn.Sequential(nn.Conv2d(inputs, outputs, 1), nn.BatchNorm2d(outputs, affine=False))
        self.drop_path = drop_path

    def forward(self, x):
        out = self.norm(self.conv(x))
        if self.training and self.drop_path:
            out = out * out.new_empty(x.shape[0], 1, 1, 1).bernoulli_(1 - self.drop_path).div_(1 - self.drop_path)
        out += self.shortcut(x)
        return F.relu(out, inplace=True)


class Residual(nn.Module):
    """BatchNorm, in-place operators, dropout and stochastic depth."""

    def __init__(self, drop=0.0):
        super().__init__()
        self.stem = nn.Sequential(nn.Conv2d(3, 16, 3, 2), nn.BatchNorm2d(16), nn.ReLU(True), nn.MaxPool2d(3, 2, 1))
        self.blocks = nn.Sequential(Block(16, 32, drop), Block(32, 24, drop))
        self.drop = nn.Dropout(drop)
        self.fc = nn.Linear(24, 10)

    def forward(self, x):
        return self.fc(self.drop(F.adaptive_avg_pool2d(self.blocks(self.stem(x)), 1).flatten(1)))


class Transformer(nn.Module):
    """Tokens with the batch as their second dimension, and no classifier."""

    def __init__(self, drop=0.0):
        super().__init__()
        self.patches = nn.Conv2d(3, 16, 12, 12)
        self.token = nn.Parameter(torch.randn(1, 1, 16))
        self.positions = nn.Parameter(torch.randn(10, 1, 16))
        self.encoder = nn.TransformerEncoderLayer(16, 2, 32, drop, "gelu")

    def forward(self, x):
        tokens = torch.cat([self.token.expand(-1, x.shape[0], -1), self.patches(x).flatten(2).permute(2, 0, 1)])
        return self.encoder(tokens + self.positions)[0]


class Quirky(nn.Module):
    """Tied, frozen and unused weights, buffers of several dtypes, assignment to a slice, and a final softmax."""

    def __init__(self):
        super().__init__()
        self.conv = nn.Conv2d(3, 6, 5, 4)
        self.conv.bias.requires_grad_(False)
        self.depthwise = nn.Conv2d(6, 6, 3, padding=1, groups=6)
        self.hidden = nn.Sequential(nn.Linear(6 * 8 * 8, 12), nn.BatchNorm1d(12), nn.SiLU())
        self.first, self.second, self.unused = nn.Linear(12, 12), nn.Linear(12, 12), nn.Linear(2, 2)
        self.second.weight = self.first.weight
        self.register_buffer("order", torch.randperm(12))
        self.register_buffer("mask", torch.arange(12) % 5 == 0)
        self.register_buffer("scale", torch.rand(12), persistent=False)
        self.out = nn.Linear(12, 10)

    def forward(self, x):
        x = self.depthwise(self.conv(x))
        x[:, 1:3, 0] *= 2
        with torch.no_grad():
            peak = x.amax((1, 2, 3), keepdim=True)
        x = self.hidden((x - peak).contiguous().view(x.size(0), -1))
        x = self.second(self.first(x).tanh())[:, self.order] * self.scale
        return F.log_softmax(self.out(x + x.masked_fill(self.mask, float("-inf")).softmax(1)), 1)


class Reverse(torch.autograd.Function):
    @staticmethod
    def forward(context, x):
        return x * 1

    @staticmethod
    def backward(context, gradient):
        return -gradient


class Apply(nn.Module):
    def __init__(self, function):
        super().__init__()
        self.function = function

    def forward(self, x):
        return self.function(x)


def around(function):
    """A convolution, followed by the module `1`, which applies `function`."""
    return nn.Sequential(nn.Conv2d(3, 4, 3), Apply(function))


# Functions that the exporter must refuse, by a part of its message.
REFUSED = {
    "custom backward function of Reverse": Reverse.apply,
    "data-dependent control flow": lambda x: x if x.sum() > 0 else -x,
    "module `1` uses the operator as_strided.default": lambda x: x.as_strided((x.shape[0], 4), (4, 1)),
    "Python's `random`": lambda x: x * random.random(),
    "random numbers in eval mode": lambda x: F.dropout(x, 0.5),
    "one random value for the whole batch": lambda x: x * torch.rand(1),
    "torch.autocast regions": torch.autocast("cpu")(lambda x: (x @ x).float().mul(100).sin()),
    "depends on its batch": lambda x: x - x.mean(0),
    "depends on the batch size": lambda x: torch.stack([image.relu() for image in x]),
}
