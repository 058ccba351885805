"""Cuts the traced graphs into stages, and writes them in the format of `crates/models/src/graph/`."""

import base64
import math
from collections import Counter
from typing import Any

import torch
from torch import Tensor, nn

from .trace import Batch, Node, Result, leaves, needed

MAX_STAGES = 32
VIEWS = ("reshape", "permute", "transpose", "flatten", "expand", "select", "slice", "unbind", "unsqueeze", "contiguous")


def blocks(nodes: list[Node]) -> list[str]:
    """Returns the outermost modules that have weights and at most half of all nodes, in the order of their calls."""

    def parents(node: Node) -> list[str]:
        parts = node.module.split(".")
        return [".".join(parts[: end + 1]) for end in range(len(parts))]

    sizes = Counter(parent for node in nodes for parent in parents(node))
    weighted = (
        node for node in nodes if any(isinstance(of, nn.Parameter) and of.dim() > 1 for of in leaves(node.args))
    )
    names = (next((name for name in parents(node) if 2 * sizes[name] <= len(nodes)), "") for node in weighted)
    return [name for name in dict.fromkeys(names) if name]


def cut_points(nodes: list[Node], names: list[str]) -> dict[str, Node]:
    """Finds the blocks that need only one activation from earlier nodes, and share no parameter with them."""
    varying = {nodes[0]}
    for node in nodes:
        if node.is_random() or varying.intersection(node.inputs()):
            varying.add(node)

    def parameters(part: list[Node]) -> set[int]:
        return {id(leaf) for node in part for leaf in leaves(node.args) if isinstance(leaf, nn.Parameter)}

    found = {}
    for name in names:
        start = next((at for at, node in enumerate(nodes) if f"{node.module}.".startswith(f"{name}.")), 0)
        earlier = varying.intersection(nodes[:start])
        live = {
            of for node in nodes[start:] for of in leaves(node.args) if isinstance(of, Result) and of.node in earlier
        }
        if len(live) == 1 and not (cut := live.pop()).item and cut.node.shape[:1] == [Batch(1)]:
            before, after = needed(nodes, nodes[0], cut.node), needed(nodes, cut.node, nodes[-1])[1:]
            if parameters(before) and parameters(before).isdisjoint(parameters(after)):
                found[name] = cut.node
    return found


def ending_in_a_map(nodes: list[Node]) -> list[Node]:
    """Makes the output `[B, C, H, W]`. Final average pooling is left to the worker, which draws heat maps from it."""
    last = pool = nodes[-1]
    while pool.op.startswith(("flatten.", "reshape.", "squeeze.")) and pool.inputs():
        pool = pool.inputs()[0]
    if pool.op == "adaptive_avg_pool2d.default" and pool.shape == [*last.shape[:2], 1, 1] and not pool.args[0].item:
        return needed(nodes, nodes[0], pool.args[0].node)
    shape = [*last.shape, 1, 1]
    return [*nodes, Node("reshape.default", [Result(last), shape], "", shape)] if len(shape) == 4 else nodes


def stored(tensor: Tensor) -> Tensor:
    """Returns a copy in one of the two dtypes of a model file."""
    return tensor.detach().to(torch.float32 if tensor.is_floating_point() else torch.int64).contiguous().clone()


class Writer:
    """Encodes nodes, and assigns each tensor of the state dict to the first stage that reads it."""

    def __init__(self, tensors: dict[str, Tensor], trained: set[str]) -> None:
        self.tensors, self.trained = tensors, trained
        self.names = {id(tensor): name for name, tensor in tensors.items()}
        self.roles: dict[str, str] = {}
        self.constants: list[dict[str, Any]] = []

    def tensor(self, tensor: Tensor, node: Node) -> dict[str, Any]:
        if (name := self.names.get(id(tensor))) is None:
            data = base64.b64encode(stored(tensor).numpy().tobytes()).decode()
            constant = {"shape": list(tensor.shape), "integer": not tensor.is_floating_point(), "data": data}
            if constant not in self.constants:
                self.constants.append(constant)
            return {"constant": self.constants.index(constant)}
        if node.op == "batch_norm.default" and node.args[5] and any(tensor is of for of in node.args[3:5]):
            self.roles[name] = "running_statistic"
            if (counter := name.rpartition("running_")[0] + "num_batches_tracked") in self.tensors:
                self.roles[counter] = "batch_counter"
        self.declare(name)
        return {"tensor": name}

    def declare(self, name: str) -> None:
        tensor = self.tensors[name]
        if name in self.trained:
            role = "affine" if tensor.dim() < 2 else "weight" if "weight" in name.rpartition(".")[2] else "embedding"
        else:
            role = "buffer" if tensor.is_floating_point() else "integer_buffer"
        self.roles.setdefault(name, role)

    def program(self, nodes: list[Node]) -> list[dict[str, Any]]:
        places, program = {nodes[0]: 0}, list[dict[str, Any]]()

        def encoded(value: Any, node: Node) -> Any:
            match value:
                case list() | tuple():
                    return [encoded(item, node) for item in value]
                case Result():
                    return {"result": [places[value.node], value.item]}
                case Batch():
                    return {"batch": value.factor}
                case Tensor() if value.dtype not in (torch.float32, torch.int64):
                    args = [self.tensor(value, node), encoded(value.dtype, node)]
                    program.append({"op": "to.dtype", "module": node.module, "args": args})
                    return {"result": [len(program), 0]}
                case Tensor():
                    return self.tensor(value, node)
                case torch.dtype():
                    return {"dtype": str(value).removeprefix("torch.")}
                case torch.device():
                    return {"device": None}
                case float() if math.isinf(value):
                    return {"infinity": 1 if value > 0 else -1}
            return value

        for node in nodes[1:]:
            program.append({"op": node.op, "module": node.module, "args": encoded(node.args, node)})
            if node.without_autocast:
                program[-1]["without_autocast"] = True
            if node.is_random():
                program[-1]["batch_dim"] = [isinstance(length, Batch) for length in node.shape].index(True)
            places[node] = len(program)
        return program

    def stages(self, train: list[Node], evaluate: list[Node], classifier: str) -> list[dict[str, Any]]:
        train, evaluate = ending_in_a_map(train), ending_in_a_map(evaluate)
        # The name of the classifier's parameter group is taken.
        first, *names = [name for name in blocks(train) if name != classifier.partition(".")[0]] or ["stem"]
        own, other = cut_points(train, names), cut_points(evaluate, names)
        cuts = list(
            {own[name]: name for name in own if name in other and own[name].shape == other[name].shape}.values()
        )
        cuts = cuts[:: len(cuts) // (MAX_STAGES - 1) + 1]
        bounds = [(train[0], evaluate[0]), *((own[name], other[name]) for name in cuts), (train[-1], evaluate[-1])]
        stages = []
        for name, start, end in zip([first, *cuts], bounds, bounds[1:]):
            known, nodes = len(self.roles), needed(train, start[0], end[0])
            programs = {"train": self.program(nodes), "eval": self.program(needed(evaluate, start[1], end[1]))}
            # Tensors that no node reads are kept too, so that the state dict stays complete.
            for unread in self.tensors if end is bounds[-1] else ():
                self.declare(unread)
            roles = list(self.roles.items())[known:]
            tensors = [{"name": of, "shape": list(self.tensors[of].shape), "role": role} for of, role in roles]
            stages.append({"name": name, "tensors": tensors, "activations": activations(nodes[1:]), **programs})
        return stages


def activations(nodes: list[Node]) -> int:
    """Estimates the number of values that the backward pass keeps for one image."""
    shapes = (node.shape for node in nodes if not node.op.startswith(VIEWS))
    return sum(math.prod(of.factor or 1 if isinstance(of, Batch) else of for of in shape) for shape in shapes)
