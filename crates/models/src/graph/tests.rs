use serde_json::{Value, json};

use super::*;
use crate::Model;

/// Returns the architecture of `Residual` in `python/tests/zoo.py`.
fn residual() -> Value {
    let file = include_bytes!("../../../../benchmarks/own-models/residual.safetensors");
    let mut header = serde_json::Deserializer::from_slice(&file[8..]).into_iter::<Value>();
    let header = header.next().unwrap().unwrap();
    serde_json::from_str(header["__metadata__"][METADATA_KEY].as_str().unwrap()).unwrap()
}

fn changed(pointer: &str, value: Value) -> String {
    let mut graph = residual();
    *graph.pointer_mut(pointer).unwrap() = value;
    graph.to_string()
}

#[test]
fn a_name_stands_for_one_architecture() {
    let model = Model::import(&residual().to_string()).unwrap();
    assert_eq!(model.groups(), ["stem", "blocks.0", "blocks.1", "fc"]);
    assert_eq!(Model::named(model.name()), Some(model));
    assert_eq!(Model::named("Residual"), None);
    assert_ne!(
        Model::import(&changed("/image_size", json!(40))).unwrap(),
        model
    );
}

#[test]
fn batch_norm_is_fused_unless_another_node_reads_its_result() {
    use Fusion::{Absorbed, None, Relu, ReluMaxPool};
    let changed_pool = |path, value| changed(&format!("/stages/0/eval/3/args/{path}"), value);
    let unchanged = residual().to_string();
    for (json, expected) in [
        (unchanged, [None, Absorbed, Absorbed, ReluMaxPool]),
        (changed_pool("5", json!(true)), [None, Absorbed, Relu, None]),
        (changed_pool("0/result/0", json!(2)), [None; 4]),
    ] {
        let stem = &Graph::parse(&json).unwrap().stages[0].eval;
        assert_eq!(
            Vec::from_iter(stem.iter().map(|node| node.fusion)),
            expected
        );
    }
}

#[test]
fn two_linear_layers_are_fused_around_the_exact_gelu_only() {
    use Fusion::{Absorbed, Mlp, None};
    for (approximation, expected) in [("none", [Absorbed, Absorbed, Mlp]), ("tanh", [None; 3])] {
        let linear = |slot| json!({"op": LINEAR, "module": "", "args": [{"result": [slot, 0]}, {"tensor": "w"}, null]});
        let gelu = json!({"op": "gelu.default", "module": "", "args": [{"result": [1, 0]}, approximation]});
        let mut nodes: [Node; 3] =
            serde_json::from_value(json!([linear(0), gelu, linear(2)])).unwrap();
        optimize::program(&mut nodes);
        assert_eq!(nodes.map(|node| node.fusion), expected);
    }
}

#[test]
fn each_broken_rule_is_named() {
    let relu = json!({"op": "relu.default", "module": "", "args": []});
    let refused = |pointer: &str, value: Value, cause: &str| {
        let error = Graph::parse(&changed(pointer, value)).unwrap_err();
        assert!(error.contains(cause), "{pointer}: {error}");
    };
    refused("/format", json!(2), "has format 2");
    refused("/name", json!("<script>"), "letters, digits");
    refused("/name", json!("x".repeat(MAX_BYTES)), "32 MiB");
    let constants = json!([{"shape": [2], "integer": false, "data": "AAAAAA=="}]);
    refused("/constants", constants, "does not have the shape [2]");
    let unsupported = "from_file.default in the module `stem.0` is not supported";
    let (absent, statistics) = ("does not have", "running statistics");
    let huge = json!([u64::MAX, 0, 2]);
    for (pointer, value, cause) in [
        ("0/train/0/op", json!("from_file.default"), unsupported),
        ("0/train/0/op", json!("add.out"), "is not supported"),
        (
            "0/eval/2/op",
            json!("dropout.default"),
            "only in train mode",
        ),
        ("0/train/0/args/0/result/0", json!(1), absent),
        ("1/train/0/args/1/tensor", json!("stem.0.weight"), absent),
        ("0/train/1/args/3/tensor", json!("stem.1.bias"), statistics),
        ("0/eval/1/args/5", json!(true), statistics),
        ("0/tensors/0/shape", huge, "elements in one tensor"),
        ("0/train", json!(vec![relu; 100_000]), "nodes"),
        ("1/name", json!("fc"), "two parameter groups"),
    ] {
        refused(&format!("/stages/{pointer}"), value, cause);
    }
}

/// Returns the JSON pointers of all values within `value`.
fn pointers(value: &Value, path: String) -> Vec<String> {
    let mut found = Vec::new();
    for (index, item) in value.as_array().into_iter().flatten().enumerate() {
        found.extend(pointers(item, format!("{path}/{index}")));
    }
    for (key, field) in value.as_object().into_iter().flatten() {
        found.extend(pointers(field, format!("{path}/{key}")));
    }
    found.push(path);
    found
}

#[test]
fn an_accepted_mutation_reads_only_results_that_are_alive() {
    let (original, mut accepted) = (residual(), 0);
    let places = pointers(&original, String::new());
    for seed in 0..2000 {
        let (mut random, mut mutated) = (fastrand::Rng::with_seed(seed), original.clone());
        let other = original.pointer(random.choice(&places).unwrap()).unwrap();
        let values = [
            other.clone(),
            json!(random.i64(-1..12)),
            json!(u64::MAX),
            json!({"result": [random.u8(..12), 0]}),
        ];
        *mutated
            .pointer_mut(random.choice(&places).unwrap())
            .unwrap() = random.choice(values).unwrap();
        let Ok(graph) = Graph::parse(&mutated.to_string()) else {
            continue;
        };
        accepted += 1;
        for nodes in graph
            .stages
            .iter()
            .flat_map(|stage| [&stage.train, &stage.eval])
        {
            let mut alive = vec![true];
            for node in nodes {
                assert!(node.inputs().all(|slot| alive[slot]), "seed {seed}");
                node.frees.iter().for_each(|slot| alive[*slot] = false);
                alive.push(node.fusion != Fusion::Absorbed);
            }
            assert!(alive[nodes.len()], "seed {seed}");
        }
    }
    assert!((200..1800).contains(&accepted), "{accepted}");
}
