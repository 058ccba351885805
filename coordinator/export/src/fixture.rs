//! Synthetic weight files for the tests of this crate and of the coordinator.

use std::collections::BTreeMap;

use models::{Model, Role};
use serde_json::{Map, Value, json};

/// The shape and values of each tensor, by name.
pub type Tensors = BTreeMap<String, (Vec<usize>, Vec<f32>)>;

/// A `best.safetensors` of the demo's model at 64 pixels, for the classes `a`, `b` and so on. `change` may edit the
/// tensors before they are serialized.
pub fn weights(classes: usize, change: impl FnOnce(&mut Tensors)) -> Vec<u8> {
    model_weights(Model::TINY, "squash", classes, change)
}

/// Like [`weights`], for any model and any value of `--resize`.
pub fn model_weights(
    model: Model,
    resize: &str,
    classes: usize,
    change: impl FnOnce(&mut Tensors),
) -> Vec<u8> {
    let image_size = model.patch_size().map_or(64, |patch| 4 * patch);
    let architecture = model.architecture(image_size);
    let [_, classifier_bias] = architecture.classifier_names();
    let mut tensors = Tensors::new();
    for tensor in architecture.tensors(classes) {
        let value = match (tensor.role, tensor.name.rsplit('.').next()) {
            (Role::BatchCounter, _) => continue,
            _ if tensor.name == classifier_bias => 0.0,
            (_, Some("running_mean")) => 3.0,
            (_, Some("running_var")) => 4.0,
            (_, Some("bias")) => 0.25,
            (Role::Affine, _) => 2.0,
            _ => 0.5,
        };
        let values = vec![value; tensor.numel()];
        tensors.insert(tensor.name, (tensor.shape, values));
    }
    change(&mut tensors);
    let names: Vec<String> = ('a'..).take(classes).map(String::from).collect();
    let metadata = json!({
        "model": model.name(),
        "classes": json!(names).to_string(),
        "image_size": image_size.to_string(),
        "resize": resize,
        "epoch": "3",
    });
    file(&tensors, metadata)
}

/// Serializes float32 tensors and metadata as a safetensors file.
pub fn file(tensors: &Tensors, metadata: Value) -> Vec<u8> {
    let mut header = Map::from_iter([("__metadata__".to_owned(), metadata)]);
    let mut data = Vec::new();
    for (name, (shape, values)) in tensors {
        let start = data.len();
        data.extend(crate::weights::f32_bytes(values));
        let entry = json!({"dtype": "F32", "shape": shape, "data_offsets": [start, data.len()]});
        header.insert(name.clone(), entry);
    }
    let mut header = Value::Object(header).to_string().into_bytes();
    header.resize(header.len().next_multiple_of(8), b' ');
    let length = (header.len() as u64).to_le_bytes();
    [&length, &header[..], &data].concat()
}
