"""Completes the ONNX file of an exported model. The coordinator has written everything except the backbone."""

import json

import onnx
import torch

from ..errors import ExportError
from ..image_sizes import parse_size
from . import quiet
from .interpreter import Rebuilt
from .restore import read


class FeatureMap(Rebuilt):
    def forward(self, images: torch.Tensor) -> torch.Tensor:
        return self.forward_features(images)[:, :, None, None]


def insert_backbone(weights: str, file: str) -> None:
    """Replaces the placeholder in the ONNX `file` by the backbone of a run's best `weights`."""
    (metadata, tensors), model = read(weights), onnx.load(file)
    architecture = json.loads(metadata["architecture"])
    for call in (call for stage in architecture["stages"] for call in stage["eval"]):
        if call["op"] == "adaptive_max_pool2d.default" and call["args"][1] == [1, 1]:
            # torch.onnx has no translation of global max pooling.
            call.update(op="amax.default", args=[call["args"][0], [-2, -1], True])
    module, size = FeatureMap(architecture, tensors).eval(), parse_size(metadata["image_size"])
    try:
        with quiet():
            program = torch.onnx.export(
                module,
                (torch.zeros(2, 3, *size),),
                input_names=["input"],
                output_names=["output"],
                dynamic_shapes=({0: "N"},),
                opset_version=model.opset_import[0].version,
                verbose=False,
            )
    except torch.onnx.OnnxExporterError as error:
        raise ExportError(
            f"torch.onnx cannot translate it: {str(error.__cause__ or error).partition('See the stack')[0]}"
        ) from error
    assert program is not None
    backbone, graph = onnx.compose.add_prefix_graph(program.model_proto.graph, "backbone."), model.graph
    place = [node.op_type for node in graph.node].index("ExportedBackbone")
    graph.node[place].CopyFrom(onnx.helper.make_node("Identity", graph.node[place].input, ["backbone.input"]))
    for index, node in enumerate(backbone.node, place + 1):
        # Stack traces would reveal local paths.
        node.ClearField("metadata_props")
        graph.node.insert(index, node)
    graph.initializer.extend(backbone.initializer)
    onnx.save(model, file)
