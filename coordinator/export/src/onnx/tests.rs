//! Tests of the structure of the graphs. tests/export checks their results with onnxruntime.

use std::collections::BTreeSet;

use models::Model;
use prost::Message;

use super::proto::{GraphProto, ModelProto, NodeProto, element};
use crate::{Dtype, Interface, Trained, fixture};

fn export(model: &str, resize: &str, interface: Interface, dtype: Dtype) -> GraphProto {
    let file = fixture::model_weights(Model::named(model).unwrap(), resize, 3, |_| {});
    let trained = Trained::read(&file).unwrap();
    let bytes = trained.to_onnx(interface, dtype).unwrap();
    ModelProto::decode(bytes.as_slice()).unwrap().graph.unwrap()
}

/// Asserts that every value is defined once, before its first use, and that none is unused.
fn assert_well_formed(graph: &GraphProto) {
    let inputs = graph.input.iter().map(|value| &value.name);
    let mut defined = BTreeSet::new();
    for name in inputs.chain(graph.initializer.iter().map(|tensor| &tensor.name)) {
        assert!(defined.insert(name), "{name} is defined twice");
    }
    let mut used: BTreeSet<_> = graph.output.iter().map(|value| &value.name).collect();
    for node in &graph.node {
        for input in node.input.iter().filter(|input| !input.is_empty()) {
            assert!(defined.contains(input), "{} reads {input}", node.name);
            used.insert(input);
        }
        for output in &node.output {
            assert!(defined.insert(output), "{output} is defined twice");
        }
    }
    assert_eq!(defined, used);
}

#[test]
fn every_interface_gives_a_well_formed_and_reproducible_graph() {
    for (interface, resize) in [
        (Interface::Images, "squash"),
        (Interface::Images, "crop"),
        (Interface::Images, "letterbox"),
        (Interface::Tensors, "crop"),
    ] {
        for dtype in [Dtype::F32, Dtype::F16] {
            let graph = export("tiny", resize, interface, dtype);
            assert_well_formed(&graph);
            assert!(graph == export("tiny", resize, interface, dtype));
        }
    }
}

#[test]
fn no_resize_needs_float64_which_the_webgpu_runtime_lacks() {
    const FLOAT64: i64 = 11;
    for resize in ["squash", "crop", "letterbox"] {
        let graph = export("tiny", resize, Interface::Images, Dtype::F32);
        for node in graph.node.iter().filter(|node| node.op_type == "Cast") {
            assert_ne!(node.attribute[0].i, Some(FLOAT64), "{}", node.name);
        }
    }
}

#[test]
fn a_resnet_keeps_its_released_node_names() {
    let graph = export("tiny", "squash", Interface::Tensors, Dtype::F32);
    let names: Vec<&str> = graph.node.iter().map(|node| node.name.as_str()).collect();
    let names = names.join(" ");
    for expected in [
        "conv1 relu maxpool layer1.0.conv1 layer1.0.relu1 layer1.0.conv2 layer1.0.add layer1.0.relu2",
        "layer2.0.conv2 layer2.0.downsample.0 layer2.0.add",
        "layer4.1.relu2 avgpool flatten fc logits",
    ] {
        assert!(names.contains(expected), "{names}");
    }
}

#[test]
fn every_family_has_the_operators_of_its_layers() {
    let operators = ["Conv", "LayerNormalization", "MatMul", "Transpose"];
    for (model, counts) in [
        ("convnext_tiny", [22, 23, 36, 43]),
        ("mobilenetv3_large_100", [63, 0, 0, 0]),
        ("efficientnet_b0", [81, 0, 0, 0]),
        ("vit_small_patch14_dinov2", [1, 25, 96, 49]),
    ] {
        let graph = export(model, "letterbox", Interface::Images, Dtype::F16);
        assert_well_formed(&graph);
        let network = (graph.node.iter()).skip_while(|node| node.name != "input.half");
        let network: Vec<&NodeProto> = network.take_while(|node| node.name != "logits").collect();
        let count = |operator| {
            network
                .iter()
                .filter(|node| node.op_type == operator)
                .count()
        };
        assert_eq!(operators.map(count), counts, "{model}");
        let inputs: BTreeSet<&String> = network.iter().flat_map(|node| &node.input).collect();
        for tensor in (graph.initializer.iter()).filter(|tensor| inputs.contains(&tensor.name)) {
            assert_ne!(tensor.data_type, element::FLOAT, "{}", tensor.name);
        }
    }
}
