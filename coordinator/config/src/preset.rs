//! `--recipe`: presets that supply the settings which no flag, environment variable or file sets.

use clap::ValueEnum;
use coordinator_core::shard::Grouping;
use models::Model;
use settings::layout::Objective;
use settings::{preprocessing, word};

use super::sources::{Origin, Origins};
use super::{ConfigError, DataSource, Given, Preset, RunConfig, auto_recipe, batch, key};

/// The help heading of the settings that recipes supply.
pub(super) const HEADING: &str = "Model and recipe";

// docs/development/design-decisions.md explains these values. Those that depend on the family are in `models`.

/// The values of `--recipe probe`. The recipe also freezes the whole backbone.
const PROBE: &[(&str, &str)] = &[
    (key::HEAD, "probe"),
    (key::FREEZE_BATCH_NORM, "true"),
    (key::BATCH_NORM, "frozen"),
    (key::GLOBAL_BATCH, "32"),
    (key::EPOCHS, "1"),
];

/// The values of `--recipe auto` that do not depend on its trials. A small data set gets a larger validation
/// fraction; see `validation_size`.
const AUTO: &[(&str, &str)] = &[
    (key::VALIDATION_FRACTION, "0.1"),
    (key::GLOBAL_BATCH, "32"),
    (key::CONVOLUTION, "fused"),
    (key::CHECKPOINT_EVERY, "auto"),
    auto_recipe::PRECISE_BATCH_NORM,
];

/// The further values of `--recipe auto` if it fine-tunes.
const AUTO_FINE_TUNING: &[(&str, &str)] = &[
    (key::AUGMENT_ON, "auto"),
    (key::BATCH_NORM, "ghost"),
    (key::OPTIMIZER, "adamw"),
    (key::WEIGHT_DECAY, "0.05"),
    (key::FILTER_BIAS_AND_NORM, "true"),
    (key::LR_SCHEDULE, "cosine"),
    (key::LR_INTERVAL, "step"),
    (key::WARMUP_EPOCHS, "1"),
];

/// Returns the regularization of `--recipe auto` if it fine-tunes. A crop rarely changes an image's class, but it can
/// cut off what a label refers to, and it changes counts and sizes.
fn auto_regularization(objective: Objective) -> &'static [(&'static str, &'static str)] {
    match objective {
        Objective::SingleLabel => &[
            (key::LABEL_SMOOTHING, "0.1"),
            (key::AUGMENT, "standard"),
            (key::CROP_SCALE, "0.6"),
            (key::AFFINE_DEGREES, "15"),
        ],
        Objective::MultiLabel => &[(key::AUGMENT, "standard"), (key::CROP_SCALE, "0.8")],
        Objective::Regression => &[(key::AUGMENT, "flip")],
    }
}

/// The values of `--recipe finetune`; the frozen stages and the epochs depend on the model. Without a warmup,
/// AdamW's first steps would undo the linear probe.
const FINETUNE: &[(&str, &str)] = &[
    (key::HEAD, "probe"),
    (key::FREEZE_BATCH_NORM, "true"),
    (key::BATCH_NORM, "frozen"),
    (key::GLOBAL_BATCH, "32"),
    (key::OPTIMIZER, "adamw"),
    (key::WEIGHT_DECAY, "0.05"),
    (key::FILTER_BIAS_AND_NORM, "true"),
    (key::LR_SCHEDULE, "cosine"),
    (key::LR_INTERVAL, "step"),
    (key::WARMUP_EPOCHS, "1"),
];

/// The values of `--recipe transfer`; the frozen stages depend on the model. The trained stages use batch
/// statistics: with running statistics, a ResNet only scales its logits up until no loss is left to learn
/// from. Ghost BatchNorm needs no collective in the forward pass, so several GPUs can replay a CUDA graph.
const TRANSFER: &[(&str, &str)] = &[
    (key::HEAD, "soft"),
    (key::FREEZE_BATCH_NORM, "true"),
    (key::GLOBAL_BATCH, "32"),
    (key::LR_SCHEDULE, "cosine"),
    (key::BATCH_NORM, "ghost"),
    (key::EPOCHS, "3"),
];

/// The settings that make `notebook` the default recipe of a pretrained ResNet, in the order of the help. They
/// are assumed to be tuned for that recipe, which trains all layers for up to 15 epochs. Released commands rely
/// on this list, but it must not grow: a new setting changes only itself.
const SWITCHES: &str = "patience min-delta layer-lr layer-decay lr-finder lr-schedule lr-interval \
    lr-step-epochs lr-gamma warmup-epochs head augment image-size-schedule random-erasing mixup cutmix \
    optimizer weight-decay filter-bias-and-norm momentum nesterov clip-grad-norm label-smoothing freeze \
    freeze-batch-norm unfreeze-epoch ema batch-norm micro-batch";

/// The values of `--recipe strong`: four times as many steps as `notebook`, with decaying learning rates. The
/// higher patience lets the schedule finish, and SyncBatchNorm suits the small per-worker batches.
const STRONG: &[(&str, &str)] = &[
    (key::GLOBAL_BATCH, "32"),
    (key::LR_SCHEDULE, "cosine"),
    (key::PATIENCE, "5"),
    (key::BATCH_NORM, "sync"),
];

/// The values of `--recipe quick`. BatchNorm's statistics must adapt to the data: with the pretrained
/// statistics, training the backbone gains nothing over the linear probe.
const QUICK: &[(&str, &str)] = &[
    (key::HEAD, "fitted"),
    (key::GLOBAL_BATCH, "32"),
    (key::LR_SCHEDULE, "cosine"),
    (key::BATCH_NORM, "sync"),
    (key::EPOCHS, "4"),
];

fn owned(values: &[(&'static str, &str)]) -> impl Iterator<Item = (&'static str, String)> {
    values.iter().map(|&(key, value)| (key, value.to_owned()))
}

impl Preset {
    /// Returns the recipe's settings. Fine-tuning freezes at most the first `trained` stages.
    fn values(self, model: Model, trained: usize) -> Vec<(&'static str, String)> {
        let (groups, tuning) = (model.groups(), model.fine_tuning());
        let freeze = |stages: usize| match stages {
            0 => (key::FREEZE, "none".to_owned()),
            _ => (key::FREEZE, groups[..stages].join(",")),
        };
        let first_stages = || freeze(tuning.frozen_stages.min(trained));
        let epochs = (key::EPOCHS, (1 + tuning.epochs).to_string());
        let (shared, own) = match self {
            Self::Auto => (AUTO, vec![]),
            Self::Probe => (PROBE, vec![freeze(groups.len() - 1)]),
            Self::Finetune => (FINETUNE, vec![first_stages(), epochs]),
            Self::Transfer => (TRANSFER, vec![first_stages()]),
            Self::Notebook => (preprocessing::TORCHVISION, vec![]),
            Self::Strong => (STRONG, vec![]),
            Self::Quick => (QUICK, vec![]),
        };
        owned(shared).chain(own).collect()
    }

    /// Whether the recipe freezes stages, which makes no sense with random weights.
    pub(super) fn needs_pretrained(self) -> bool {
        matches!(self, Self::Probe | Self::Finetune | Self::Transfer)
    }
}

/// Returns the number of stages before the first one that has untrained layers.
fn trained_stages(given: &Given, model: Model) -> usize {
    let (untrained, mut stages) = (given.untrained_groups(), model.groups());
    stages.pop();
    let is_trained = |stage: &&String| !untrained.contains(stage);
    stages.iter().take_while(is_trained).count()
}

/// Returns the values of `--recipe auto` for a linear probe if `given` freezes the backbone, and otherwise those for
/// fine-tuning.
fn auto_values(given: &Given, model: Model) -> Vec<(&'static str, String)> {
    let trained = trained_stages(given, model);
    let mut values = Preset::Auto.values(model, trained);
    if auto_recipe::freezes_backbone(given, model) {
        values.extend(Preset::Probe.values(model, trained));
        values.push((key::REFIT, "true".to_owned()));
    } else {
        let objective = given
            .text(key::TASK)
            .and_then(|name| Objective::named(&name));
        values.extend(owned(AUTO_FINE_TUNING));
        values.extend(owned(auto_regularization(objective.unwrap_or_default())));
        // A head that is fitted with BatchNorm's pretrained statistics does not suit those of a batch.
        let head = if model.has_batch_norm() {
            "random"
        } else {
            "soft"
        };
        if !given.is_untrained() {
            values.push((key::HEAD, head.to_owned()));
        }
        // The decay would leave untrained layers below the last stage with a tiny learning rate.
        if !given.is_untrained() && trained + 2 >= model.groups().len() {
            values.push((
                key::LAYER_DECAY,
                model.fine_tuning().layer_decay.to_string(),
            ));
        }
    }
    if given.is(key::EPOCHS, "1") {
        // A warmup would take the whole run.
        values.retain(|(key, _)| *key != key::WARMUP_EPOCHS);
    }
    values
}

/// Returns the BatchNorm mode that replaces a recipe's ghost BatchNorm if the user's settings rule that out.
fn instead_of_ghost(given: &Given, preset: Preset, model: Model) -> Option<&'static str> {
    let micro_batch = given
        .text(key::MICRO_BATCH)
        .and_then(|text| text.parse::<usize>().ok());
    let lacks_variance =
        |draft: RunConfig| model.lacks_variance_at(draft.preprocessing.input_shape());
    let is_too_small = || {
        micro_batch.is_some_and(|size| !size.is_multiple_of(Grouping::GHOST.size()))
            || given.read().is_ok_and(lacks_variance)
    };
    // The other recipes refuse such settings.
    if preset == Preset::Auto && is_too_small() {
        return Some("frozen");
    }
    // Load balancing divides a batch at any sample.
    given.is(key::BALANCE, "auto").then_some("sync")
}

/// Returns the value that `--recipe transfer` gives to the setting `key` for the default model.
pub fn transfer_default(key: &str) -> Option<String> {
    let mut values = Preset::Transfer
        .values(Model::default(), usize::MAX)
        .into_iter();
    values
        .find(|(preset_key, _)| *preset_key == key)
        .map(|(_, value)| value)
}

/// Returns the long help of `--recipe`, which lists the values of every recipe.
pub(super) fn help() -> String {
    let flags = |preset: &Preset| {
        let values = preset.values(Model::default(), usize::MAX).into_iter();
        let flags = Vec::from_iter(values.map(|(key, value)| format!("--{key}={value}")));
        (*preset != Preset::Auto).then(|| format!("{} is {}", word(preset), flags.join(" ")))
    };
    let presets = Vec::from_iter(Preset::value_variants().iter().filter_map(flags));
    format!(
        "A preset of hyperparameters for a new run [default: transfer for a pretrained ResNet, finetune for other \
         pretrained models, else notebook]\n\n\
         auto chooses whatever you do not set by trials. For ResNet18, {}. `coordinator check` shows the values for other models. A ResNet defaults to notebook for \
         the demo set, for very large batches, and with any of --{}",
        presets.join("; "),
        SWITCHES.replace(' ', ", --")
    )
}

/// Chooses the default recipe for pretrained weights, or returns `None` for the plain defaults. Adds a note
/// that names the choice.
pub(super) fn choose(asked: &Given, draft: &RunConfig, notes: &mut Vec<String>) -> Option<Preset> {
    if !draft.training.model.is_resnet() {
        notes.push(
            "recipe: finetune (--recipe auto chooses the hyperparameters by trials)".to_owned(),
        );
        return Some(Preset::Finetune);
    }
    if draft.data == DataSource::Demo {
        return None;
    }
    let batch = if asked.has(key::GLOBAL_BATCH) {
        draft.global_batch
    } else {
        batch::SMALLEST
    };
    let why_not = if let Some(key) = SWITCHES.split(' ').find(|key| asked.has(key)) {
        format!("{key} is set")
    } else if batch.saturating_mul(draft.preprocessing.image_size.area()) > batch::MOST_PIXELS {
        "batches this large may need gradient accumulation".to_owned()
    } else {
        notes.push(
            "recipe: transfer (--recipe auto is usually more accurate, and takes longer)"
                .to_owned(),
        );
        return Some(Preset::Transfer);
    };
    notes.push(format!(
        "recipe: notebook, as {why_not}; it trains all layers (add --recipe transfer to freeze the first ones, which is faster)"
    ));
    None
}

/// Adds the values of the selected recipe for all settings that the user did not set.
pub(super) fn fill(given: &mut Given, origins: &mut Origins) -> Result<(), ConfigError> {
    let Some(name) = given.text(key::RECIPE) else {
        return Ok(());
    };
    // An unknown name is reported by the parser of all settings.
    let Ok(preset) = Preset::from_str(&name, false) else {
        return given.read().map(drop);
    };
    let model = given.text(key::MODEL).and_then(|name| Model::named(&name));
    let (optimizer, decay) = (given.text(key::OPTIMIZER), given.text(key::WEIGHT_DECAY));
    // AdamW and its weight decay go together. As an L2 penalty the value would be far too large, and AdamW
    // requires a weight decay above 0.
    let left_out = |key: &str| match key {
        key::WEIGHT_DECAY => optimizer.as_deref().is_some_and(|name| name != "adamw"),
        key::OPTIMIZER => decay.as_deref().is_some_and(|text| text.parse() == Ok(0.0)),
        _ => false,
    };
    let model = model.unwrap_or_default();
    let replacement = instead_of_ghost(given, preset, model);
    let values = match preset {
        Preset::Auto => auto_values(given, model),
        _ => preset.values(model, trained_stages(given, model)),
    };
    for (key, text) in values.into_iter().filter(|(key, _)| !left_out(key)) {
        let text = replacement.filter(|_| text == "ghost").unwrap_or(&text);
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
    use crate::tests::{assert_repeats, config};

    fn load(settings: &str) -> Result<Loaded, Box<dyn std::error::Error>> {
        let text = format!("data = 'images'\npretrained = 'a.pth'\n{settings}");
        RunConfig::with(&text)
    }

    #[test]
    fn a_recipe_gives_what_no_source_gives_and_says_so() {
        let text = "data = 'images'\nrecipe = 'strong'\npatience = 4\nlr-schedule = 'step'";
        let strong = RunConfig::with(text).unwrap().listed();
        let notebook = config("data = 'images'\nrecipe = 'notebook'");
        let usual = RunConfig::with("data = 'images'").unwrap();
        let torchvision = preprocessing::TORCHVISION
            .iter()
            .map(|(key, value)| format!("{key} = '{value}'\n"));
        let as_torchvision = config(&(String::from_iter(torchvision) + "data = 'images'"));
        assert_eq!(notebook.saved, as_torchvision.saved);
        for (setting, usual) in strong.iter().zip(usual.listed()) {
            let (key, value) = (setting.key.as_str(), setting.value.as_str());
            match STRONG.iter().find(|(preset_key, _)| *preset_key == key) {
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
            ("", "transfer"),
            ("epochs = 9\nimage-size = 160\nworkers = 32", "transfer"),
            ("workers = 33\nglobal-batch = 66", "transfer"),
            ("max-workers = 33", "transfer"),
            ("warmup-epochs = 5", "notebook, as warmup-epochs is"),
            ("global-batch = 512", "notebook, as batches this large"),
            ("micro-batch = 8", "notebook, as micro-batch is"),
            ("augment = 'flip'", "notebook, as augment is"),
            ("vflip = 0.5", "transfer"),
        ] {
            let Loaded { config, notes, .. } = load(settings).unwrap();
            let is_said = |note: &String| note.starts_with(&format!("recipe: {said}"));
            assert!(notes.iter().any(is_said), "{notes:?}");
            assert_eq!(config.training.frozen_stages(1) == 3, said == "transfer");
            assert_repeats(&config);
        }
        let refused = RunConfig::with("data = 'images'\nrecipe = 'transfer'").unwrap_err();
        assert!(refused.to_string().contains("needs pretrained weights"));
    }

    #[test]
    fn the_switches_are_the_29_released_settings() {
        let is_setting = |key: &&str| super::super::given::keys().any(|known| known == *key);
        assert_eq!(SWITCHES.split(' ').filter(is_setting).count(), 29);
    }

    #[test]
    fn transfer_uses_ghost_batch_norm_unless_the_load_is_balanced() {
        let load = |more: &str| load(&format!("recipe = 'transfer'\n{more}"));
        let mode = |more| word(&load(more).unwrap().config.training.batch_norm);
        assert_eq!(
            ["", "micro-batch = 16", "balance = 'auto'"].map(mode),
            ["ghost", "ghost", "sync"]
        );
        let notes = |more| load(more).unwrap().notes.concat();
        let is_uneven = |more| notes(more).contains("16 to 32 images");
        assert!(is_uneven("workers = 3\nglobal-batch = 64") && !is_uneven("workers = 2"));
        let refused = load("micro-batch = 8").unwrap_err().to_string();
        assert!(refused.contains("multiple of 16"), "{refused}");
    }

    #[test]
    fn other_families_default_to_finetune_whatever_else_is_set() {
        let config_for = |model, more| load(&format!("model = '{model}'\n{more}")).unwrap().config;
        for model in Model::ALL.iter().filter(|model| !model.is_resnet()) {
            let config = config_for(model.name(), "layer-lr = 1e-3\nmicro-batch = 4");
            assert_eq!(config.recipe, Preset::Finetune);
            let frozen = config.training.frozen_stages(2);
            assert_eq!(frozen, model.fine_tuning().frozen_stages);
            assert!(config.layer_lr.groups().eq(&model.groups()));
            assert_repeats(&config);
        }
        for settings in ["optimizer = 'sgd'", "weight-decay = 0\nepochs = 1"] {
            assert_eq!(
                config_for("convnext_tiny", settings).training.weight_decay,
                0.0
            );
        }
        let probe = config_for("convnext_tiny", "recipe = 'probe'");
        assert_eq!((probe.epochs, probe.training.frozen_stages(1)), (1, 5));
        let transfer = config_for("convnext_tiny", "recipe = 'transfer'\nmicro-batch = 4");
        let frozen = transfer.training.frozen_stages(1);
        assert_eq!(frozen, 4, "there is no BatchNorm to synchronize");
    }

    #[test]
    fn a_size_or_a_group_that_the_model_does_not_have_is_refused_with_what_it_has() {
        for (settings, words) in [
            (
                "image-size = 200",
                "multiple of 14 for vit_small_patch14_dinov2, such as 196 or 210",
            ),
            (
                "image-size-schedule = '112:1,224'",
                "takes images of one size",
            ),
            ("freeze = 'layer1'", "blocks.11, head), not `layer1`"),
            ("layer-lr = 'fc=1e-3'", "blocks.11, head), not `fc`"),
        ] {
            let text =
                format!("data = 'images'\nmodel = 'vit_small_patch14_dinov2.lvd142m'\n{settings}");
            let refused = RunConfig::with(&text).unwrap_err().to_string();
            assert!(refused.contains(words), "{refused}");
        }
    }
}
