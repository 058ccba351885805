"""A small network, with the endings and the wrappers that people put around one."""

from collections import namedtuple

import torch
from torch import nn
from torch.nn import functional as F
from zoo import Apply

FEATURES = 24
Output = namedtuple("Output", ["scores", "size"])


def body():
    return nn.Sequential(
        nn.Conv2d(3, FEATURES, 4, 4), nn.BatchNorm2d(FEATURES), nn.ReLU(), nn.AdaptiveAvgPool2d(1), nn.Flatten()
    )


def pretrained(module):
    """Gives the weights the heavy tails, and the biases the spread, that training leaves."""
    for parameter in module.parameters():
        parameter.data = 0.1 * torch.randn_like(parameter) ** 3 + (parameter.data if parameter.dim() == 1 else 0)
    return module


class Net(nn.Module):
    def __init__(self, outputs, ending):
        super().__init__()
        self.body, self.fc, self.ending = body(), nn.Linear(FEATURES, outputs), ending

    def forward(self, images):
        return self.ending(self.fc(self.body(images)))


class Wrapper(nn.Module):
    def __init__(self, net, before=None, after=None):
        super().__init__()
        self.net, self.before, self.after = net, before or nn.Identity(), after or nn.Identity()

    def forward(self, images):
        return self.after(self.net(self.before(images)))


class Alias(nn.Module):
    """Calls the layers of a network under second names."""

    def __init__(self, net):
        super().__init__()
        self.net, self.layers = net, nn.Sequential(net.body, net.fc)

    def forward(self, images):
        return self.net.ending(self.layers(images))


def on_gpus(net):
    """Returns `DataParallel` as it is on a machine with GPUs."""
    module = nn.DataParallel(net)
    module.device_ids, module.src_device_obj = [0, 1], torch.device("cuda:0")
    return module


# The number of outputs of the old classifier, and what follows it.
ENDINGS = {
    "none": (10, lambda logits: logits),
    "softmax": (10, nn.Softmax(1)),
    "log softmax": (10, lambda logits: F.log_softmax(logits, 1)),
    "sigmoid": (1, torch.sigmoid),
    "sigmoid in place": (1, torch.sigmoid_),
    "factor": (1, lambda logits: logits * 100),
    "temperature": (4, lambda logits: (logits / 3).softmax(1)),
    "range": (1, lambda logits: 5 + 55 * logits.sigmoid()),
    "softplus": (2, nn.Softplus()),
    "relu": (1, nn.ReLU(inplace=True)),
    "clamp": (1, lambda logits: logits.clamp(-100, 100)),
    "squeezed": (1, lambda logits: logits.exp().squeeze(1)),
    "unit vector": (2, F.normalize),
    "statistics": (2, lambda logits: logits * torch.tensor([3.0, 4.0]) + torch.tensor([10.0, 20.0])),
    "expectation": (10, lambda logits: logits.softmax(1) @ torch.arange(10.0)),
    "one column": (2, lambda logits: logits.softmax(1)[:, 1]),
    "batch norm": (2, nn.BatchNorm1d(2)),
}
# The endings that turn the logits of a task into its probabilities, and therefore stay.
KEPT = {"single-label": ["softmax", "log softmax"], "multi-label": ["sigmoid", "sigmoid in place"], "regression": []}
# A function that wraps a network, and one that takes the network's output from the wrapper's.
WRAPPERS = {
    "none": (lambda net: net, lambda output: output),
    "module": (Wrapper, lambda output: output),
    "DataParallel": (on_gpus, lambda output: output),
    "alias": (Alias, lambda output: output),
    "tuple": (lambda net: nn.Sequential(net, Apply(lambda x: Output(x, 1))), lambda output: output.scores),
    "dict": (lambda net: Wrapper(net, after=lambda x: {"logits": x}), lambda output: output["logits"]),
}
