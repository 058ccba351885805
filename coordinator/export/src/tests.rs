//! Tests of the checks on a weights file, of the parameters for inference, and of the safetensors export.

use models::Layer;

use super::fixture::{model_weights, weights};
use super::inference::{Parameters, token_embeddings};
use super::*;

#[test]
fn a_missing_tensor_is_named() {
    let other = weights(3, |tensors| {
        drop(tensors.remove("layer4.1.bn2.running_var"))
    });
    let refused = Trained::read(&other).unwrap_err().to_string();
    let words = "holds entries of another network; missing: layer4.1.bn2.running_var";
    assert!(refused.starts_with(words), "{refused}");
}

#[test]
fn files_that_no_run_wrote_are_refused() {
    let good = weights(3, |_| {});
    let text = String::from_utf8_lossy(&good).into_owned();
    assert!(text.contains("image_size"));
    for length in [0, 7, 100, good.len() - 1] {
        let error = Trained::read(&good[..length]).unwrap_err().to_string();
        assert!(error.starts_with("is damaged: "), "{error}");
    }
    #[rustfmt::skip]
    let changes = [
        ("image_size", "image_sice", "`image_size` in its metadata (the key is missing)"),
        ("\"image_size\":\"64\"", "\"image_size\":\"00\"", "`image_size` in its metadata"),
        ("\"image_size\":\"64\"", "\"image_size\":\"0 \"", "`image_size` in its metadata (it is 0)"),
        ("squash", "squish", "`resize` in its metadata (`squish` is unknown)"),
        ("\"classes\"", "\"klasses\"", "`classes` in its metadata"),
        // A file that names no model is taken for a ResNet18.
        ("\"model\"", "\"modes\"", "instead of [64, 3, 7, 7]"),
    ];
    for (from, to, words) in changes {
        let changed = replaced(&good, from.as_bytes(), to.as_bytes());
        let error = Trained::read(&changed).unwrap_err().to_string();
        assert!(error.contains(words), "{error}");
    }
}

/// Reads a model with three outputs and these metadata entries.
fn with_task(task: &str, outputs: &str) -> Result<Trained, ExportError> {
    let mut trained = Trained::read(&weights(3, |_| {}))?;
    let entries = [("task", task), ("outputs", outputs)];
    let entries = entries.map(|(key, value)| (key.into(), value.into()));
    trained.weights.metadata.extend(entries);
    Trained::read(&trained.to_safetensors(Dtype::F32)?)
}

#[test]
fn a_task_must_be_known_and_describe_every_output() {
    let error = |task| with_task(task, "[]").unwrap_err().to_string();
    assert!(error("detection").contains("`detection` is unknown"));
    assert!(error("regression").contains("its length is 0 instead of 3"));
}

#[test]
fn extreme_thresholds_have_finite_logits() {
    let output = |threshold| serde_json::json!({"mean": 0, "std": 1, "threshold": threshold});
    let outputs = serde_json::json!([0.0, 0.5, 1.0].map(output)).to_string();
    let trained = with_task("multi-label", &outputs).unwrap();
    // From the last logit on, the sigmoid rounds to 1 in float64.
    assert_eq!(trained.logit_thresholds(), [f32::MIN, 0.0, 36.7368]);
}

fn replaced(file: &[u8], from: &[u8], to: &[u8]) -> Vec<u8> {
    assert_eq!(from.len(), to.len());
    let mut windows = file.windows(from.len());
    let at = windows.position(|window| window == from).unwrap();
    let mut changed = file.to_vec();
    changed[at..at + to.len()].copy_from_slice(to);
    changed
}

#[test]
fn batch_norm_is_folded_into_the_preceding_convolution() {
    let trained = Trained::read(&weights(3, |_| {})).unwrap();
    let Layer::ConvBn(stem) = &trained.architecture.stages[0].layers[0] else {
        panic!("a ResNet begins with a convolution");
    };
    let stem = Parameters::folded(&trained.weights, stem);
    // The scale is gamma / sqrt(variance + epsilon).
    let scale = 2.0 / 4.00001_f64.sqrt();
    let all = |tensor: &weights::Tensor, value: f64| {
        tensor.values.iter().all(|element| *element == value as f32)
    };
    assert!(all(&stem.weight, 0.5 * scale) && all(&stem.bias, 0.25 - 3.0 * scale));
    assert_eq!(stem.weight.shape, [16, 3, 7, 7]);
}

#[test]
fn the_class_token_is_added_to_the_first_position_embedding() {
    let tensors = fixture::Tensors::from([
        ("cls_token".into(), (vec![1, 1, 2], vec![10.0, 20.0])),
        (
            "pos_embed".into(),
            (vec![1, 2, 2], vec![1.0, 2.0, 3.0, 4.0]),
        ),
    ]);
    let weights = Weights::parse(&fixture::file(&tensors, &BTreeMap::new())).unwrap();
    let embeddings = token_embeddings(&weights);
    assert_eq!(embeddings.values, [11.0, 22.0, 3.0, 4.0]);
}

#[test]
fn position_embeddings_must_match_the_image_size() {
    let model = Model::named("vit_small_patch14_dinov2").unwrap();
    let file = model_weights(model, "squash", 3, |_| {});
    let file = replaced(&file, br#""image_size":"56""#, br#""image_size":"70""#);
    let error = Trained::read(&file).unwrap_err().to_string();
    let expected = "pos_embed [1, 17, 384] instead of [1, 26, 384]";
    assert!(error.ends_with(expected), "{error}");
}

#[test]
fn half_precision_weights_are_refused_as_input() {
    let trained = Trained::read(&weights(3, |_| {})).unwrap();
    let half = trained.to_safetensors(Dtype::F16).unwrap();
    assert_eq!(
        Trained::read(&half).unwrap_err().to_string(),
        "cannot be exported: conv1.weight has the dtype F16 instead of F32"
    );
}

#[test]
fn a_safetensors_export_reads_back_with_its_metadata() {
    let trained = Trained::read(&weights(3, |_| {})).unwrap();
    let whole = trained.to_safetensors(Dtype::F32).unwrap();
    let again = Trained::read(&whole).unwrap();
    assert_eq!(again.to_safetensors(Dtype::F32).unwrap(), whole);
    assert_eq!(again.metadata()["std"], "[0.229, 0.224, 0.225]");
    let half = trained.to_safetensors(Dtype::F16).unwrap();
    let half = Weights::parse(&half).unwrap();
    // These bytes are 0.25 in float16.
    assert_eq!(half.tensors["bn1.bias"].bytes, [0x00, 0x34].repeat(16));
}
