//! Synthetic weight files for the tests of this crate and of the coordinator.

use std::collections::BTreeMap;

use models::{Model, Role};
use safetensors::Dtype;
use serde_json::json;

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
    let metadata = BTreeMap::from([
        ("model".into(), model.name().into()),
        ("classes".into(), json!(names).to_string()),
        ("image_size".into(), image_size.to_string()),
        ("resize".into(), resize.into()),
        ("epoch".into(), "3".into()),
    ]);
    file(&tensors, &metadata)
}

/// Serializes float32 tensors and metadata as a safetensors file.
pub(crate) fn file(tensors: &Tensors, metadata: &BTreeMap<String, String>) -> Vec<u8> {
    let entries = tensors.iter();
    let entries = entries.map(|(name, (shape, _))| (name, Dtype::F32, shape.clone()));
    let (mut file, ranges) = weight_files::lay_out_safetensors(entries, metadata);
    for ((_, values), range) in tensors.values().zip(ranges) {
        file[range].copy_from_slice(&crate::weights::f32_bytes(values));
    }
    file
}
