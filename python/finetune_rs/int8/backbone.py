"""Finds and replaces the backbone in the coordinator's ONNX graphs. Preprocessing and head stay in float32."""

import onnx

# The names of the backbone's input, without and with preprocessing, and of its pooled features.
INPUT = "input"
NORMALISED = "normalised"
FEATURES = "flatten"


def ancestors(graph: onnx.GraphProto, value: str) -> list[onnx.NodeProto]:
    """Returns the nodes that compute `value`, in their topological order."""
    needed, nodes = {value}, []
    for node in reversed(graph.node):
        if needed.intersection(node.output):
            needed.update(filter(None, node.input))
            nodes.append(node)
    return nodes[::-1]


def set_nodes(graph: onnx.GraphProto, nodes: list[onnx.NodeProto]) -> None:
    """Gives `graph` these nodes, and drops the initializers that they do not use."""
    used = {name for node in nodes for name in node.input}
    initializers = [tensor for tensor in graph.initializer if tensor.name in used]
    graph.CopyFrom(onnx.helper.make_graph(nodes, graph.name, graph.input, graph.output, initializers))


def backbone_input(graph: onnx.GraphProto) -> str:
    return INPUT if graph.input[0].name == INPUT else NORMALISED


def drop_preprocessing(graph: onnx.GraphProto, tensors: onnx.ValueInfoProto) -> None:
    """Makes `graph` take these normalised `tensors`, and also return its features."""
    start = backbone_input(graph)
    dropped = {node.output[0] for node in ancestors(graph, start)}
    graph.input[0].CopyFrom(onnx.helper.make_value_info(start, tensors.type))
    graph.output.append(onnx.helper.make_empty_tensor_value_info(FEATURES))
    set_nodes(graph, [node for node in graph.node if node.output[0] not in dropped])


def replace_backbone(graph: onnx.GraphProto, quantized: onnx.GraphProto) -> None:
    start = backbone_input(graph)
    replaced = {node.output[0] for node in ancestors(graph, FEATURES)}
    prefix = "q."
    quantized = onnx.compose.add_prefix_graph(quantized, prefix)
    graph.initializer.extend(quantized.initializer)
    nodes = [
        *ancestors(graph, start),
        onnx.helper.make_node("Identity", [start], [prefix + INPUT]),
        *ancestors(quantized, prefix + FEATURES),
        onnx.helper.make_node("Identity", [prefix + FEATURES], [FEATURES]),
        *(node for node in graph.node if node.output[0] not in replaced),
    ]
    set_nodes(graph, nodes)
