"""The ways to quantise a backbone, which `--int8-mode` names."""

import sys
from pathlib import Path

import numpy as np
import onnx
from numpy.typing import NDArray
from onnx import helper, numpy_helper
from onnxruntime import quantization

from .backbone import FEATURES, INPUT, ancestors, set_nodes

Images = NDArray[np.float32]

# The operators that ONNX Runtime can compute on integers between two layers with weights.
BETWEEN_LAYERS = {"Add", "Concat", "GlobalAveragePool", "MaxPool", "Mul", "Relu", "Clip"}
# The prefix of the nodes that pool the features of a multilayer head. Their ranges differ too much for one scale.
MULTILAYER = "multilayer."


class CalibrationReader:
    def __init__(self, images: Images) -> None:
        self.batches = ({INPUT: np.array(image)} for image in images)

    def get_next(self) -> dict[str, Images] | None:
        return next(self.batches, None)


def quantize(model: onnx.ModelProto, mode: str, images: Images, file: Path) -> None:
    backbone = [node for node in ancestors(model.graph, FEATURES) if not node.name.startswith(MULTILAYER)]
    weights = {tensor.name: tensor.dims for tensor in model.graph.initializer if len(tensor.dims) > 1}
    layers = [node for node in backbone if node.op_type in ("Conv", "Gemm", "MatMul") and node.input[1] in weights]
    if not layers:
        sys.exit("the backbone has no convolution or linear layer with stored weights")
    # The first layers and the depthwise ones have few weights, and channels of very different ranges.
    robust = [node for node in layers[len(layers) // 5 :] if weights[node.input[1]][1] > 1] or layers
    if mode == "full":
        quantize_static(model, layers + [node for node in backbone if node.op_type in BETWEEN_LAYERS], images, file)
    elif mode == "partial":
        quantize_static(model, robust, images, file)
    else:
        onnx.save(with_int8_weights(model, robust), file)


def quantize_static(model: onnx.ModelProto, nodes: list[onnx.NodeProto], images: Images, file: Path) -> None:
    quantization.quantize_static(
        model,
        file,
        CalibrationReader(images),
        op_types_to_quantize=sorted({node.op_type for node in nodes}),
        nodes_to_quantize=[node.name for node in nodes],
        activation_type=quantization.QuantType.QUInt8,
        per_channel=True,
        # With 8-bit weights, sums saturate on x86 processors without VNNI.
        reduce_range=True,
        # The mean of each image's extremes ignores outliers as percentiles do, without holding all activations.
        extra_options={"CalibMovingAverage": True, "OpTypesToExcludeOutputQuantization": ["MatMul"]},
    )


def with_int8_weights(model: onnx.ModelProto, layers: list[onnx.NodeProto]) -> onnx.ModelProto:
    """Rounds the weights per output channel. A runtime folds Cast and Mul when it loads the file, whereas it would
    compute DequantizeLinear for each image."""
    graph = model.graph
    tensors = {tensor.name: tensor for tensor in graph.initializer}
    nodes = []
    for name, layer in {layer.input[1]: layer for layer in layers}.items():
        values = numpy_helper.to_array(tensors[name])
        is_transposed = any(each.name == "transB" and each.i for each in layer.attribute)
        channels = 0 if layer.op_type == "Conv" or is_transposed else values.ndim - 1
        largest = np.abs(values).max(tuple(axis for axis in range(values.ndim) if axis != channels), keepdims=True)
        scale = np.maximum(largest / 127, np.finfo(np.float32).tiny)
        tensors[name].CopyFrom(numpy_helper.from_array(np.round(values / scale).astype(np.int8), f"{name}.int8"))
        graph.initializer.append(numpy_helper.from_array(scale, f"{name}.scale"))
        nodes.append(helper.make_node("Cast", [f"{name}.int8"], [f"{name}.float"], to=onnx.TensorProto.FLOAT))
        nodes.append(helper.make_node("Mul", [f"{name}.float", f"{name}.scale"], [name]))
    set_nodes(graph, [*nodes, *graph.node])
    return model
