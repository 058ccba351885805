//! Generates `config.json` in the format of timm's `save_config_for_hf`, so that timm can load the trained
//! weights from the run directory or the Hugging Face Hub.

use models::preprocessing::Resize;
use models::{Model, Readout};
use scoring::{Objective, OutputStats};
use serde_json::json;

use super::About;

/// Returns the contents of `config.json`, or `None` for an architecture that timm does not implement.
pub(super) fn config(
    about: &About,
    classes: &[String],
    outputs: Option<Vec<OutputStats>>,
) -> Option<String> {
    if about.model == Model::TINY
        || about.model.graph().is_some()
        || about.readout == Readout::Multilayer
    {
        return None;
    }
    let input = about.preprocessing.input_shape();
    let architecture = about.model.architecture(input);
    // Given this name and `in_chans`, timm would take the weights for those of RGB and adapt them again.
    let first_conv = architecture
        .first_conv()
        .filter(|_| input.channels == 3)
        .map(|conv| &conv.name);
    let [mean, std] = about
        .preprocessing
        .mean_and_std()
        .map(|values| Vec::from_iter(values.into_iter().map(decimal)));
    let mut config = json!({
        "architecture": about.model.name(),
        "num_classes": classes.len(),
        "label_names": classes,
        "pretrained_cfg": {
            "input_size": [input.channels, input.size.height, input.size.width],
            "num_classes": classes.len(),
            "mean": mean,
            "std": std,
            "interpolation": "bilinear",
            "crop_pct": 1.0,
            "crop_mode": match about.preprocessing.resize {
                Resize::Squash => "squash",
                Resize::Crop => "center",
                Resize::Letterbox => "border",
            },
            "first_conv": first_conv,
            "classifier": architecture.classifier,
        },
    });
    if about.objective != Objective::default() {
        config[Objective::METADATA_KEY] = json!(about.objective.name());
        // By this key, the pipeline of transformers chooses its activation.
        config["problem_type"] = json!(match about.objective {
            Objective::Regression => "regression",
            _ => "multi_label_classification",
        });
    }
    if let Some(outputs) = outputs.filter(|all| !all.is_empty()) {
        config[OutputStats::METADATA_KEY] = json!(outputs);
    }
    if about.model.patch_size().is_some() {
        // The position embeddings fit only this image size.
        config["model_args"]["img_size"] = match input.size.is_square() {
            true => json!(input.size.width),
            false => json!(input.size.sides()),
        };
    }
    if input.channels != 3 {
        config["model_args"]["in_chans"] = json!(input.channels);
    }
    Some(format!("{config:#}\n"))
}

/// Converts a float32 to the float64 with the same shortest decimal form, so that 0.485 is written as
/// `0.485`.
fn decimal(value: f32) -> f64 {
    value.to_string().parse().unwrap_or_else(|_| value.into())
}

#[cfg(test)]
mod tests {
    use models::preprocessing::Preprocessing;

    use serde_json::Value;

    use super::*;

    #[test]
    fn it_says_what_timm_needs() {
        let about = About {
            preprocessing: Preprocessing {
                image_size: 128.into(),
                resize: Resize::Letterbox,
                ..Preprocessing::TORCHVISION
            },
            ..About::default()
        };
        let classes = ["a", "b"].map(str::to_owned);
        let said: Value = serde_json::from_str(&config(&about, &classes, None).unwrap()).unwrap();
        assert_eq!(said["architecture"], "resnet18");
        assert_eq!(said["num_classes"], 2);
        let pretrained = &said["pretrained_cfg"];
        assert_eq!(pretrained["input_size"], json!([3, 128, 128]));
        assert_eq!(pretrained["crop_mode"], "border");
        assert_eq!(pretrained["mean"], json!([0.485, 0.456, 0.406]));
        let tiny = About {
            model: Model::TINY,
            ..about
        };
        assert_eq!(config(&tiny, &classes, None), None);
    }
}
