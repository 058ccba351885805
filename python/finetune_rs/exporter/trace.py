"""Traces a backbone with `torch.export`, and lowers the result to operators without side effects."""

import math
import operator
from collections.abc import Iterator
from dataclasses import dataclass, replace
from typing import Any

import torch
from torch import Tensor, fx

from ..errors import ExportError
from .backbone import Backbone
from .interpreter import ATTENTION, DROPOUT, OPERATORS, RANDOM

# These change no value. The memory format is left to the worker.
IDENTITIES = {"alias.default", "clone.default", "lift_fresh_copy.default"}
# Replacements that accept any strides, and that never return uninitialized memory.
EQUIVALENTS = {
    "view.default": "reshape.default",
    "_unsafe_view.default": "reshape.default",
    "view_as.default": "reshape_as.default",
    "bernoulli.float": "bernoulli.p",
    "zero.default": "zeros_like.default",
    "empty.memory_format": "zeros.default",
    "empty_like.default": "zeros_like.default",
    "new_empty.default": "new_zeros.default",
}
SCATTERS = {"aten.slice.Tensor": "slice_scatter.default", "aten.select.int": "select_scatter.default"}
# The operators that convert a number to the dtype of a tensor, and fail if it does not fit.
FILLS = ("clamp", "clip", "constant_pad_nd", "fill", "full_like", "masked_fill", "new_full", "pad", "scatter", "where")
FP16_MAX = torch.finfo(torch.float16).max
# The position of the values that an operator writes into its first argument, which must have the same dtype.
SOURCES = {"scatter.src": 3, "index_put.default": 2}


@dataclass(frozen=True)
class Batch:
    """A size that is `factor` times the batch size. The factor is None for any other symbolic number."""

    factor: int | None


@dataclass(eq=False)
class Node:
    op: str
    args: list[Any]
    module: str
    # The shape of the first result.
    shape: list[int | Batch]
    without_autocast: bool = False

    def inputs(self) -> list["Node"]:
        return [leaf.node for leaf in leaves(self.args) if isinstance(leaf, Result)]

    def is_random(self) -> bool:
        return self.op in RANDOM or (self.op == ATTENTION and self.args[4] > 0)

    def refusal(self, reason: str) -> ExportError:
        return ExportError(f"{f'the module `{self.module}`' if self.module else 'the model'} {reason}")


@dataclass(frozen=True)
class Result:
    node: Node
    item: int = 0


def leaves(value: Any) -> Iterator[Any]:
    if isinstance(value, (list, tuple)):
        for item in value:
            yield from leaves(item)
    else:
        yield value


def needed(nodes: list[Node], first: Node, last: Node) -> list[Node]:
    """Returns the nodes that compute `last` from `first`, including both."""
    found = {last}
    for node in reversed(nodes):
        if node in found and node is not first:
            found.update(node.inputs())
    return [first, *(node for node in nodes if node in found and node is not first)]


def size(value: Any) -> int | Batch:
    if isinstance(value, int):
        return value
    expression = value.node.expr
    if not isinstance(value, torch.SymInt) or value.node.hint is None:
        return Batch(None)
    one, many = (int(expression.xreplace(dict.fromkeys(expression.free_symbols, batch))) for batch in (1, 1009))
    return one if one == many else Batch(one if many == 1009 * one else None)


def shape(node: fx.Node) -> list[int | Batch]:
    return [size(length) for length in getattr(next(leaves(node.meta.get("val")), None), "shape", ())]


class Lowering:
    def __init__(self, tensors: dict[str, Any]) -> None:
        self.counters = {id(tensor) for name, tensor in tensors.items() if name.endswith("num_batches_tracked")}
        self.nodes: list[Node] = []
        self.values: dict[fx.Node, Any] = {}
        self.has_autocast = False
        self.without_autocast = False

    def add(self, op: str, args: list[Any], like: fx.Node) -> Result:
        path, _ = [("", ""), *like.meta.get("nn_module_stack", {}).values()][-1]
        self.nodes.append(
            Node(EQUIVALENTS.get(op, op), args, path.partition(".")[2], shape(like), self.without_autocast)
        )
        return Result(self.nodes[-1])

    def lowered(self, value: Any) -> Any:
        return fx.node.map_arg(value, self.values.__getitem__)

    def arguments(self, node: Any) -> list[Any]:
        """Returns all arguments in the order of the operator's schema."""
        schema = node.target._schema.arguments
        given = {**dict(zip((argument.name for argument in schema), node.args)), **node.kwargs, "layout": None}
        return [self.lowered(given.get(of.name, of.default_value)) for of in schema if of.name != "memory_format"]

    def graph(self, module: fx.GraphModule, inputs: list[Any]) -> Any:
        self.values.update(zip(module.graph.find_nodes(op="placeholder"), inputs))
        for node in module.graph.nodes:
            if node.op == "get_attr":
                self.values[node] = getattr(module, node.target)
            elif node.op == "call_function":
                self.values[node] = self.call(node)
        return self.lowered(module.graph.output_node().args[0])

    def call(self, node: Any) -> Any:
        value, name = node.meta.get("val"), str(node.target).removeprefix("aten.")
        if isinstance(value, (int, torch.SymInt, torch.SymFloat, torch.SymBool)):
            return size(value)
        if node.target is operator.getitem:
            of, item = self.lowered(node.args)
            return Result(of.node, item) if isinstance(of, Result) else of[item]
        if name == "wrap_with_autocast":
            return self.autocast_region(node)
        if name == "wrap_with_set_grad_enabled":
            body, *inputs = self.lowered(node.args[1:])
            outputs = self.graph(body, inputs)
            return [self.add("detach.default", [out], node) if node.args[0] is False else out for out in outputs]
        if not hasattr(node.target, "_schema"):
            return self.add(name, [], node)
        args, mutates = self.arguments(node), node.target._schema.is_mutable
        name = name.replace("_.", ".") if mutates else name
        if name in IDENTITIES or (name in DROPOUT and not (args[1] and args[2])):
            return args[0]
        if name == "batch_norm.default" and args[3] is None and shape(node)[0] == 1:
            # timm standardizes weights with this call, which involves no batch.
            name = "instance_norm.default"
        if name == "copy.default":
            name, args = "expand_as.default", [self.add("type_as.default", [args[1], args[0]], node), args[0]]
        if name == "index_put.default" and (fill := self.as_masked_fill(args, node)):
            name, args = "masked_fill.Scalar", fill
        result = self.add(name, self.for_mixed_precision(name, args, node), node)
        if mutates:
            self.overwrite(node.args[0], result)
        return result

    def autocast_region(self, node: Any) -> Any:
        """Marks the nodes of a region that turns autocast off. One that turns it on follows the run's precision."""
        _, _, is_enabled, _, body, *arguments = node.args
        outer, self.without_autocast = self.without_autocast, not is_enabled
        self.has_autocast |= bool(is_enabled)
        inputs = self.lowered(arguments)
        # Code such as `if x.dtype == torch.float16: x = x.float()` leaves no trace in float32.
        inputs = [
            self.add("to.dtype", [value, torch.float32, False, False], argument)
            if not is_enabled and isinstance(value, Result) and argument.meta["val"].dtype == torch.float32
            else value
            for value, argument in zip(inputs, arguments)
        ]
        outputs = self.graph(self.lowered(body), inputs)
        self.without_autocast = outer
        return outputs

    def as_masked_fill(self, args: list[Any], node: Any) -> list[Any] | None:
        """Returns the arguments of `masked_fill` for `x[mask] = number`, which on a GPU would wait for the host."""
        target, (mask, *others), value, accumulates = args
        index, is_literal = node.args[1][0], "lift_fresh_copy" in str(node.args[2].target)
        if others or accumulates or index.meta["val"].dtype != torch.bool:
            return None
        if not is_literal or value.dim() or value.isnan():
            return None
        # An index selects along the first dimensions, whereas a mask is aligned with the last ones.
        for _ in range(len(shape(node)) - len(shape(index))):
            mask = self.add("unsqueeze.default", [mask, -1], index)
        return [target, mask, value.item()]

    def for_mixed_precision(self, name: str, args: list[Any], node: Any) -> list[Any]:
        """Adds the casts that an operator needs under autocast, as tracing has fixed each `x.dtype` to float32."""
        if at := SOURCES.get(name):
            return [*args[:at], self.add("type_as.default", [args[at], args[0]], node), *args[at + 1 :]]
        is_large = any(isinstance(of, (int, float)) and FP16_MAX < abs(of) < math.inf for of in args)
        at = {"where.ScalarSelf": 2, "where.ScalarOther": 1}.get(name, 0)
        if is_large and name.startswith(FILLS) and name != "where.Scalar" and node.meta["val"].dtype == torch.float32:
            return [*args[:at], self.add("to.dtype", [args[at], torch.float32, False, False], node), *args[at + 1 :]]
        return args

    def overwrite(self, target: Any, value: Result) -> None:
        """Makes `value` the new value of `target`, and updates the tensors of which `target` is a slice."""
        if target.op == "placeholder" and isinstance(self.values[target], Tensor):
            if id(self.values[target]) not in self.counters:
                raise value.node.refusal("changes a buffer in its forward pass, which only BatchNorm may do")
            return
        self.values[target] = value
        if scatter := SCATTERS.get(str(target.target)):
            base, *place = self.arguments(target)
            self.overwrite(target.args[0], self.add(scatter, [base, value, *place], target.args[0]))


def trace(backbone: Backbone, images: Tensor) -> list[Node]:
    """Returns the nodes of the backbone in its current mode. The first stands for the images; the last is the output."""
    try:
        program = torch.export.export(backbone, (images,), dynamic_shapes=({0: torch.export.Dim.DYNAMIC},))
    except Exception as error:
        raise untraceable(error) from error
    tensors = {**program.constants, **backbone.state_dict(keep_vars=True)}
    lowering, first = Lowering(tensors), Node("input", [], "", [Batch(1), *images.shape[1:]])
    inputs = [tensors[spec.target] if spec.target else Result(first) for spec in program.graph_signature.input_specs]
    (output,) = lowering.graph(program.graph_module, inputs)
    backbone.has_autocast |= lowering.has_autocast
    if output.item:
        output = lowering.add("contiguous.default", [output], program.graph.output_node().all_input_nodes[0])
    nodes = needed(lowering.nodes, first, output.node)
    for node in nodes[1:]:
        check(node, backbone.training)
    return nodes


def untraceable(error: Exception) -> ExportError:
    if "DataDependent" in type(error).__name__:
        return ExportError(
            "the model has data-dependent control flow, which torch.export cannot trace; use torch.where"
        )
    if "Constraints violated" in str(error) or "specialized" in str(error):
        return ExportError(
            "the model's code depends on the batch size, as in a loop over the images or len(x); use x.shape[0]"
        )
    return ExportError(f"torch.export cannot trace the model: {[*str(error).strip().splitlines(), repr(error)][0]}")


def check(node: Node, training: bool) -> None:
    if node.op not in OPERATORS:
        raise node.refusal(f"uses the operator {node.op}, which is not supported")
    if any(isinstance(leaf, Batch) and leaf.factor is None for leaf in leaves(node.args)):
        raise node.refusal(f"passes {node.op} a number that depends on the data, or is no multiple of the batch size")
    if node.is_random() and not training:
        raise node.refusal(f"draws random numbers in eval mode ({node.op}); pass training=self.training")
    if node.is_random() and not any(isinstance(length, Batch) for length in node.shape):
        raise node.refusal(f"draws one random value for the whole batch ({node.op}); draw one for each sample")
    if node.op in ("batch_norm.default", "instance_norm.default") and (node.args[3] is None) == ("batch" in node.op):
        raise node.refusal("needs the default value of track_running_stats")


def as_evaluated(nodes: list[Node]) -> list[Node] | None:
    """Turns off dropout and BatchNorm's batch statistics. Returns None if other random draws remain."""
    copies: dict[Node, Node] = {}

    def copied(value: Any) -> Any:
        if isinstance(value, Result):
            return copied(value.node.args[0]) if value.node.op in DROPOUT else Result(copies[value.node], value.item)
        return [copied(item) for item in value] if isinstance(value, (list, tuple)) else value

    for node in nodes:
        copies[node] = replace(node, args=copied(node.args))
        if node.op == ATTENTION:
            copies[node].args[4] = 0.0
        elif node.op == "batch_norm.default":
            copies[node].args[5] = False
    evaluated = needed(list(copies.values()), copies[nodes[0]], copied(Result(nodes[-1])).node)
    return None if any(node.is_random() for node in evaluated) else evaluated
