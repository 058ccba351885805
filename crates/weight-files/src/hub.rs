//! Reads the `config.json` that timm stores beside the weights in a repository of the Hugging Face Hub.

use std::path::Path;

use serde_json::Value;

#[derive(Debug)]
pub struct TimmConfig {
    /// The name of the model in timm, such as `resnet18`.
    pub architecture: String,
    pretrained_cfg: Value,
    model_args: Value,
}

impl TimmConfig {
    /// Reads the `config.json` of `folder`. Returns `None` if it is absent, or is not in timm's format.
    pub fn read(folder: &Path) -> Option<Self> {
        let text = input::text::utf8(std::fs::read(folder.join("config.json")).ok()?);
        let config: Value = serde_json::from_slice(&text).ok()?;
        Some(Self {
            architecture: config["architecture"].as_str()?.to_owned(),
            // Older files have these entries at the top level.
            pretrained_cfg: config.get("pretrained_cfg").unwrap_or(&config).clone(),
            model_args: config["model_args"].clone(),
        })
    }

    /// Returns an entry of `pretrained_cfg`, such as `mean`, as JSON.
    pub fn get(&self, key: &str) -> Option<String> {
        self.pretrained_cfg.get(key).map(Value::to_string)
    }

    /// Returns the side of the images on which the weights were trained.
    pub fn image_size(&self) -> Option<u64> {
        self.pretrained_cfg["input_size"]
            .as_array()?
            .last()?
            .as_u64()
    }

    /// Returns an entry of `model_args`, as `NAME=VALUE`, with which timm builds another backbone than the usual one.
    pub fn changed_argument(&self) -> Option<String> {
        let is_harmless = |name: &str, value: &Value| match name {
            "img_size" | "dynamic_img_size" | "num_classes" => true,
            "in_chans" => *value == 3,
            // Dropout and stochastic depth do not change what the weights compute.
            _ => name.contains("drop") && name.ends_with("_rate"),
        };
        let mut arguments = self.model_args.as_object()?.iter();
        let (name, value) = arguments.find(|(name, value)| !is_harmless(name, value))?;
        Some(format!("{name}={value}"))
    }
}
