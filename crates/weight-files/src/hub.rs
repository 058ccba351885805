//! Reads the `config.json` that timm stores beside the weights in a repository of the Hugging Face Hub.

use std::path::Path;

use serde_json::Value;

#[derive(Debug)]
pub struct TimmConfig {
    /// The name of the model in timm, such as `resnet18`.
    pub architecture: String,
    pretrained_cfg: Value,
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
        })
    }

    /// Returns an entry of `pretrained_cfg`, such as `mean`, as JSON.
    pub fn get(&self, key: &str) -> Option<String> {
        self.pretrained_cfg.get(key).map(Value::to_string)
    }
}
