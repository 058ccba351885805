//! Tests of the recipes.

use super::*;
use crate::tests::{assert_repeats, config};
use crate::{Loaded, Sources};
use declaration::Values;

fn load(settings: &str) -> Result<Loaded, Box<dyn std::error::Error>> {
    let text = format!("data = 'images'\npretrained = 'a.pth'\n{settings}");
    RunConfig::with(&text)
}

#[test]
fn a_recipe_gives_what_no_source_gives_and_says_so() {
    let text = "data = 'images'\nrecipe = 'strong'\npatience = 4\nlr-schedule = 'step'";
    let strong = RunConfig::with(text).unwrap().listed();
    let usual = RunConfig::with("data = 'images'").unwrap();
    let values = [
        ("global-batch", "32"),
        ("lr-schedule", "cosine"),
        ("patience", "5"),
        ("batch-norm", "sync"),
    ];
    for (setting, usual) in strong.iter().zip(usual.listed()) {
        let (key, value) = (setting.key.as_str(), setting.value.as_str());
        match values.iter().find(|(preset_key, _)| *preset_key == key) {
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
    let reading = config("data = 'images'\nrecipe = 'notebook'")
        .saved()
        .unlike(&usual.config.saved())
        .texts();
    for (key, value) in [
        ("exif-orientation", "ignore"),
        ("transparency", "ignore"),
        ("bit-depth", "16"),
    ] {
        assert_eq!(reading[key], value);
    }
    assert!(help().contains("--global-batch=32 "));
}

/// A value of each setting that differs from its default, if the words of its flag offer none.
#[rustfmt::skip]
const OTHER_VALUES: &[(&str, &str)] = &[
    ("min-recall", "a=0.9"), ("mlflow-uri", "http://127.0.0.1:5000"),
    ("data", "photos"), ("image-size", "160"), ("bands", "1"), ("band-names", "none"), ("intensity-range", "0:9"),
    ("declarations", "masks"), ("mean", "0.5,0.5,0.5"), ("std", "0.5,0.5,0.5"), ("jpeg-draft", "256"),
    ("pretrained", "b.pth"), ("max-time", "1h"), ("image-size-schedule", "128:2,224"), ("freeze", "stem"),
    ("global-batch", "64"), ("micro-batch", "16"), ("quarantine", "off"), ("stall-timeout", "90"),
    ("listen", "127.0.0.1:7000"), ("metrics-listen", "127.0.0.1:7001"), ("otlp-endpoint", "http://collector:4317"),
    ("workers", "2"), ("spares", "1"), ("precise-batch-norm", "64"), ("warmup-epochs", "0"), ("epochs", "9"),
];

/// The settings that are refused unless a further one is set.
const NOT_ALONE: &str = "nesterov unfreeze-epoch min-workers tls-cert tls-key tls-ca";

/// What else may change with a value. docs/reference/recipes.md has the same list.
#[rustfmt::skip]
const DEPENDENCIES: &[(&str, &str)] = &[
    ("head = multilayer", "*"), ("recipe", "*"), ("model", "*"), ("task", "label-smoothing"),
    ("optimizer", "weight-decay"), ("batch-norm = frozen", "layer-lr"), ("balance", "batch-norm"),
    ("lr-schedule = step", "epochs"), ("image-size-schedule", "epochs"), ("head = probe", "epochs"),
];

#[test]
fn a_flag_changes_only_its_own_setting() {
    let saved = |key: &str, value: &str| {
        let mut flags: Asked = toml::from_str("data = 'images'\npretrained = 'a.pth'").unwrap();
        flags.set(key, value).ok()?;
        let loaded = RunConfig::load(&Sources {
            flags,
            ..Sources::default()
        });
        Some(loaded.ok()?.config.saved())
    };
    let plain = saved("data", "images").unwrap();
    let listed = load("").unwrap().listed();
    for (setting, usual) in Asked::declarations().iter().zip(listed) {
        let key = setting.name;
        let changed = |value: &str| {
            let now = saved(key, value)?;
            let all = now.unlike(&plain).or(&plain.unlike(&now)).texts();
            Some(Vec::from_iter(all.into_keys().filter(|other| other != key)))
        };
        if plain.has(setting) {
            assert_eq!(
                changed(&usual.value),
                Some(Vec::new()),
                "{key} at its default"
            );
        }
        let flag = crate::asked::flag(key).unwrap();
        let words = Vec::from_iter(
            flag.get_possible_values()
                .iter()
                .map(|word| word.get_name().to_owned()),
        );
        let own = OTHER_VALUES
            .iter()
            .find(|(own, _)| *own == key)
            .map(|(_, value)| vec![value.to_string()]);
        let numbers = || ["0.3", "7"].map(str::to_owned).into();
        let values = own
            .or((!words.is_empty()).then_some(words))
            .unwrap_or_else(numbers);
        let mut is_tried = false;
        for value in values.iter().filter(|value| **value != usual.value) {
            let Some(changed) = changed(value) else {
                continue;
            };
            is_tried = true;
            let applies = |cause: &str| cause == key || cause == format!("{key} = {value}");
            let may = |other: &str| {
                DEPENDENCIES
                    .iter()
                    .any(|(cause, of)| applies(cause) && ["*", other].contains(of))
            };
            assert!(
                changed.iter().all(|other| may(other)),
                "--{key} {value} changes {changed:?}"
            );
        }
        assert_eq!(
            is_tried,
            !NOT_ALONE.split(' ').any(|own| own == key),
            "{key}"
        );
    }
}

#[test]
fn the_default_recipe_yields_to_what_a_flag_rules_out() {
    for (settings, key, value) in [
        ("epochs = 1", "warmup-epochs", "0"),
        ("warmup-epochs = 5", "epochs", "8"),
        ("freeze = 'stem'\nunfreeze-epoch = 6", "epochs", "8"),
        ("image-size-schedule = '128:9,224'", "epochs", "12"),
        ("weight-decay = 0", "optimizer", "adam"),
        ("micro-batch = 8", "batch-norm", "per-rank"),
        ("image-size = 32", "batch-norm", "frozen"),
        ("image-size = 1024\nworkers = 3", "batch-norm", "per-rank"),
        ("workers = 2", "batch-norm", "ghost"),
        ("workers = 3", "batch-norm", "sync"),
        ("workers = 3\nmicro-batch = 16", "batch-norm", "per-rank"),
        ("workers = 4\nglobal-batch = 64", "batch-norm", "ghost"),
    ] {
        let config = load(settings).unwrap().config;
        assert_eq!(config.saved().texts()[key], value, "{settings}");
        assert_repeats(&config);
    }
    let refused = RunConfig::with("data = 'images'\nrecipe = 'transfer'").unwrap_err();
    assert!(refused.to_string().contains("needs pretrained weights"));
}

#[test]
fn the_default_recipe_trains_all_layers_at_rising_rates_and_can_stop_early() {
    for model in Model::ALL {
        let config = load(&format!("model = '{}'", model.name())).unwrap().config;
        assert!(config.training.freeze.is_empty());
        assert!(
            config
                .layer_lr
                .values()
                .is_sorted_by(|one, next| one < next)
        );
        assert!(config.patience_start() + config.patience < config.epochs);
        assert_repeats(&config);
    }
}

#[test]
fn the_candidates_of_a_sweep_do_not_depend_on_its_workers() {
    let sweep = crate::Sweep {
        varied: vec!["seed=1,2".parse().unwrap()],
        folds: 1,
    };
    let candidate = |workers: usize| {
        let flags = format!("data = 'images'\npretrained = 'a.pth'\nworkers = {workers}");
        let sources = |flags| Sources {
            flags,
            ..Sources::default()
        };
        let first = sweep
            .points(sources(toml::from_str(&flags).unwrap()))
            .unwrap()
            .remove(0);
        RunConfig::load(&sources(first.flags))
            .unwrap()
            .config
            .candidate_settings()
    };
    assert_eq!(candidate(1), candidate(4));
}

#[test]
fn a_repeated_run_yields_to_a_flag_as_its_recipe_did() {
    let stored = load("").unwrap().config.to_toml();
    for (flags, changes) in [
        (
            "--optimizer sgd",
            ["optimizer adamw -> sgd", "weight-decay 0.05 -> 0"],
        ),
        (
            "--weight-decay 0",
            ["optimizer adamw -> adam", "weight-decay 0.05 -> 0"],
        ),
        ("--epochs 1", ["epochs 4 -> 1", "warmup-epochs 1 -> 0"]),
    ] {
        let config = |flags| {
            crate::tests::Case::with(&[])
                .load(Some(&stored), flags)
                .unwrap()
                .config
        };
        assert_eq!(config(flags).changed(&config("")), changes);
    }
}

#[test]
fn a_stored_run_takes_nothing_from_its_recipe() {
    let folder = tempfile::tempdir().unwrap();
    let (file, first) = (folder.path().join("config.toml"), load("").unwrap().config);
    // The run is older than this setting, to which today's recipe gives another value than its declared default.
    let stored = first.to_toml().replace("label-smoothing = 0.1\n", "");
    std::fs::write(&file, stored).unwrap();
    let again = RunConfig::of_file(file).unwrap().config;
    assert_eq!(again.changed(&first), ["label-smoothing 0.1 -> 0"]);
}

#[test]
fn transfer_uses_ghost_batch_norm_unless_the_load_is_balanced() {
    let load = |more: &str| load(&format!("recipe = 'transfer'\n{more}"));
    let mode = |more| load(more).unwrap().config.training.batch_norm.to_string();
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
fn finetune_freezes_the_first_stages_of_each_family() {
    let config_for = |model, more| load(&format!("model = '{model}'\n{more}")).unwrap().config;
    for model in Model::ALL.iter().filter(|model| !model.is_resnet()) {
        let config = config_for(
            model.name(),
            "recipe = 'finetune'\nlayer-lr = 1e-3\nmicro-batch = 4",
        );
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
