//! `--recipe`: values for the settings that flags, variables and files leave open.

use clap::ValueEnum;

use super::given::FLAGS;
use super::sources::{Origin, Origins};
use super::{ConfigError, Given, Preset, RunConfig};

/// The section of the help whose settings recipes give.
pub(super) const HEADING: &str = "Model and recipe";

// All were chosen by trying on Caltech101 (docs/benchmarks.md). This is the only place that has these values.

/// The frozen layers are more than half of the arithmetic of ResNet18. Those that train normalise by the batch: with
/// frozen statistics they only enlarge their outputs, until no loss is left to learn from.
const TRANSFER: &[(&str, &str)] = &[
    ("head", "soft"),
    ("freeze", "stem,layer1,layer2"),
    ("freeze-batch-norm", "true"),
    ("global-batch", "32"),
    ("lr-schedule", "cosine"),
    ("batch-norm", "sync"),
    ("epochs", "3"),
];

/// Its batch, of which each worker needs a sample.
const TRANSFER_BATCH: usize = 32;
/// Pixels of a batch up to which it is the default: batch-norm sync cannot divide one that memory has no room for.
const MOST_PIXELS: usize = 128 * 224 * 224;

/// The settings of model and recipe that mean the same beside any recipe. Who gives another one has chosen it for a
/// run that trains all layers for up to 15 epochs.
const NEUTRAL: [&str; 6] = [
    "model",
    "pretrained",
    "epochs",
    "max-time",
    "global-batch",
    "class-weights",
];

/// Four times as many steps as by default, with learning rates that decay. `patience` lets the decay end, and
/// statistics over all workers suit their small slices of a batch.
const STRONG: &[(&str, &str)] = &[
    ("global-batch", "32"),
    ("lr-schedule", "cosine"),
    ("patience", "5"),
    ("batch-norm", "sync"),
];

/// The statistics have to follow the images: where those of the pretrained weights stay, a fitted head gains
/// nothing by training the other layers.
const QUICK: &[(&str, &str)] = &[
    ("head", "fitted"),
    ("global-batch", "32"),
    ("lr-schedule", "cosine"),
    ("batch-norm", "sync"),
    ("epochs", "4"),
];

impl Preset {
    fn values(self) -> &'static [(&'static str, &'static str)] {
        match self {
            Self::Transfer => TRANSFER,
            Self::Notebook => &[],
            Self::Strong => STRONG,
            Self::Quick => QUICK,
        }
    }
}

/// The value that transfer gives to a setting.
pub fn of_transfer(key: &str) -> Option<&'static str> {
    let found = TRANSFER.iter().find(|(of, _)| *of == key);
    found.map(|(_, value)| *value)
}

/// What the flag is for, with all that it sets.
pub(super) fn help() -> String {
    let flags = |values: &[(&str, &str)]| {
        let flags = values.iter().map(|(key, value)| format!("--{key}={value}"));
        flags.collect::<Vec<_>>().join(" ")
    };
    let [transfer, strong, quick] = [TRANSFER, STRONG, QUICK].map(flags);
    format!(
        "Defaults of other settings, for a new run [default: transfer from pretrained weights, else notebook]\n\n\
         transfer is {transfer}; strong is {strong}; quick is {quick}. The default is notebook too for the demo set, \
         for very large batches, and beside --micro-batch or any setting of this section but --{}",
        NEUTRAL.join(", --")
    )
}

/// Whether a run from pretrained weights takes transfer, where no source names a recipe; says which it takes.
pub(super) fn transfer_suits(asked: &Given, draft: &RunConfig, notes: &mut Vec<String>) -> bool {
    let of_recipe = FLAGS
        .get_arguments()
        .filter(|flag| flag.get_help_heading() == Some(HEADING));
    let mut keys = of_recipe
        .filter_map(clap::Arg::get_long)
        .chain(["micro-batch"]);
    let batch = if asked.has("global-batch") {
        draft.global_batch
    } else {
        TRANSFER_BATCH
    };
    let why_not = if let Some(key) = keys.find(|key| asked.has(key) && !NEUTRAL.contains(key)) {
        format!("{key} is set")
    } else if draft.workers.max(draft.max_workers) > batch {
        format!("there are more than {batch} workers")
    } else if batch.saturating_mul((draft.image_size as usize).pow(2)) > MOST_PIXELS {
        "batches so large may have to be computed in pieces".to_owned()
    } else {
        notes.push(
            "recipe: transfer (--recipe strong trains all layers, and takes longer)".to_owned(),
        );
        return true;
    };
    notes.push(format!(
        "recipe: notebook, as {why_not} (add --recipe transfer to train in less time)"
    ));
    false
}

/// Adds the values of the recipe that is asked for, where no source gives one.
pub(super) fn fill(given: &mut Given, origins: &mut Origins) -> Result<(), ConfigError> {
    let Some(name) = given.text("recipe") else {
        return Ok(());
    };
    // A wrong name is refused with all other values.
    let Ok(preset) = Preset::from_str(&name, false) else {
        return given.read().map(drop);
    };
    for (key, text) in preset.values() {
        if given.or(key, text) {
            origins.add(key, Origin::Recipe(preset));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::super::Loaded;
    use super::*;

    #[test]
    fn a_recipe_gives_what_no_source_gives_and_says_so() {
        let text = "data = 'images'\nrecipe = 'strong'\npatience = 4\nlr-schedule = 'step'";
        let strong = RunConfig::with(text).unwrap().listed();
        let notebook = RunConfig::with("data = 'images'\nrecipe = 'notebook'").unwrap();
        let usual = RunConfig::with("data = 'images'").unwrap();
        let settings = |loaded: &Loaded| {
            let text = loaded.config.to_toml();
            text.split_once("\n\n").unwrap().1.to_owned()
        };
        assert_eq!(settings(&notebook), settings(&usual));
        for (setting, usual) in strong.iter().zip(usual.listed()) {
            let (key, value) = (setting.key.as_str(), setting.value.as_str());
            match STRONG.iter().find(|(of, _)| *of == key) {
                Some(_) if ["patience", "lr-schedule"].contains(&key) => {
                    assert_eq!(setting.from, "flag", "{key}");
                }
                Some((_, expected)) => {
                    assert_eq!((value, setting.from.as_str()), (*expected, "recipe strong"));
                    assert_ne!(value, usual.value, "{key} is set to its default");
                }
                None if ["recipe", "data"].contains(&key) => {}
                None => assert_eq!((value, &*setting.from), (&*usual.value, &*usual.from)),
            }
        }
        assert!(help().contains("--global-batch=32 "));
    }

    #[test]
    fn transfer_is_the_default_from_pretrained_weights_unless_a_setting_is_meant_for_notebook() {
        for (settings, said) in [
            ("", "recipe: transfer"),
            (
                "epochs = 9\nimage-size = 160\nworkers = 32",
                "recipe: transfer",
            ),
            ("workers = 33\nglobal-batch = 66", "recipe: transfer"),
            ("max-workers = 33", "recipe: notebook, as there are more"),
            ("warmup-epochs = 5", "recipe: notebook, as warmup-epochs is"),
            ("global-batch = 512", "recipe: notebook, as batches so"),
            ("micro-batch = 8", "recipe: notebook, as micro-batch is"),
            ("augment = 'flip'", "recipe: notebook, as augment is"),
        ] {
            let text = format!("data = 'images'\npretrained = 'a.pth'\n{settings}");
            let Loaded { config, notes, .. } = RunConfig::with(&text).unwrap();
            assert!(notes.iter().any(|note| note.starts_with(said)), "{notes:?}");
            assert_eq!(
                config.training.frozen_stages(1) == 3,
                said.ends_with("transfer")
            );
            let again = RunConfig::with(&config.to_toml()).unwrap().config;
            assert_eq!(again.changed(&config), [""; 0]);
        }
        let refused = RunConfig::with("data = 'images'\nrecipe = 'transfer'").unwrap_err();
        assert!(refused.to_string().contains("needs pretrained weights"));
    }

    #[test]
    fn a_broken_rule_names_the_recipe() {
        let refused =
            RunConfig::with("data = 'demo'\nrecipe = 'strong'\nworkers = 33").unwrap_err();
        let refused = refused.to_string();
        let named = "global-batch is set by --recipe strong";
        assert!(refused.contains(named), "{refused}");
    }
}
