//! `--model auto`: the settings of a run that has not selected its model yet.
//!
//! A recipe's defaults depend on the model, so the user's settings are resolved once for each candidate, and
//! a candidate that is incompatible with them is dropped. Until the selection, the run uses the settings of
//! the first candidate, and its `config.toml` holds only those that the user set.

use std::path::PathBuf;

use models::Model;

use super::{AutoWeights, BrokenRule, ConfigError, Given, Loaded};

#[derive(Debug, Clone, PartialEq)]
pub struct Selection {
    pub candidates: Vec<Candidate>,
    /// The settings that the user set, without any defaults that depend on the model.
    pub(super) given: Given,
}

#[derive(Debug, Clone, PartialEq)]
pub struct Candidate {
    pub model: Model,
    /// The relative cost of the model's forward pass.
    pub cost: f64,
    /// The path of the pretrained weights, or `None` if they are missing and may not be downloaded.
    pub weights: Option<PathBuf>,
    /// Whether the weights have to be downloaded first.
    pub needs_download: bool,
}

pub(super) fn is_asked(given: &Given) -> bool {
    given.text("model").as_deref() == Some(Model::AUTO)
}

/// Resolves the settings for every candidate of `--model auto`. `load` resolves and validates them for one
/// model.
pub(super) fn load(
    given: Given,
    load: impl Fn(Given) -> Result<Loaded, ConfigError>,
) -> Result<Loaded, ConfigError> {
    for (key, neutral) in [
        ("pretrained", "auto"),
        ("lr-finder", "false"),
        ("freeze", "none"),
    ] {
        if given.text(key).is_some_and(|value| value != neutral) {
            let sentence =
                format!("{key} needs a specific model, not model auto: name one with --model");
            return Err(BrokenRule::new(&["model", key], sentence).into());
        }
    }
    let with = |model: Model| {
        let mut given = given.clone();
        given.set("model", model.name());
        load(given)
    };
    let (mut suited, mut refused) = (Vec::new(), Vec::new());
    for &(model, cost) in Model::CANDIDATES {
        match with(model) {
            Ok(loaded) => suited.push((loaded, cost)),
            Err(error) => refused.push((model, error)),
        }
    }
    let candidate = |(loaded, cost): &(Loaded, f64)| Candidate {
        model: loaded.config.training.model,
        cost: *cost,
        weights: loaded.config.pretrained.clone(),
        needs_download: loaded.config.auto_weights == AutoWeights::Download,
    };
    let candidates = suited.iter().map(candidate).collect();
    let Some((mut loaded, _)) = suited.into_iter().next() else {
        return Err(refused.swap_remove(0).1);
    };
    let left_out = |(model, error): &(Model, ConfigError)| {
        format!("model auto: {} is left out: {error}", model.name())
    };
    loaded.notes = refused.iter().map(left_out).collect();
    // Workers build the first candidate as a placeholder that never trains, so it needs no weights.
    (loaded.config.pretrained, loaded.config.auto_weights) = (None, AutoWeights::Settled);
    let mut given = given;
    given.remove("run-dir");
    given.or("data", &loaded.config.data.describe());
    loaded.config.selection = Some(Selection { candidates, given });
    Ok(loaded)
}

#[cfg(test)]
mod tests {
    use super::super::RunConfig;
    use super::*;

    fn load(settings: &str) -> Result<Loaded, Box<dyn std::error::Error>> {
        RunConfig::with(&format!("data = 'images'\nmodel = 'auto'\n{settings}"))
    }

    #[test]
    fn the_file_of_a_run_leaves_the_recipe_open_until_a_model_is_chosen() {
        let config = load("epochs = 7").unwrap().config;
        let text = config.to_toml();
        let (_, settings) = text.split_once("\n\n").unwrap();
        assert_eq!(
            settings,
            "data = \"images\"\nepochs = 7\nmodel = \"auto\"\n"
        );
        assert_eq!(
            RunConfig::with(&text).unwrap().config.selection,
            config.selection
        );
    }

    #[test]
    fn a_candidate_that_cannot_take_the_settings_is_left_out_with_the_reason() {
        let Loaded { config, notes, .. } = load("image-size = 160").unwrap();
        let candidates = config.selection.unwrap().candidates;
        assert_eq!(candidates.len(), Model::CANDIDATES.len() - 1);
        assert!(
            notes[0].contains("dinov2 is left out: image-size 160 must be"),
            "{notes:?}"
        );
    }

    #[test]
    fn settings_that_no_candidate_can_take_are_refused() {
        for (settings, words) in [
            ("pretrained = 'a.pth'", "pretrained needs a specific model"),
            ("freeze = 'stem'", "freeze needs a specific model"),
            ("min-workers = 9", "min-workers must be"),
        ] {
            let refused = load(settings).unwrap_err().to_string();
            assert!(refused.contains(words), "{refused}");
        }
    }
}
