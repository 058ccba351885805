use coordinator_core::search::FineTuning;

use super::super::Sources;
use super::*;
use crate::tests::assert_repeats;

/// Loads `--recipe auto` with further `settings`, in a folder that has the weights of all backbones.
fn load(settings: &str, choice: Option<Choice>) -> Result<Loaded, ConfigError> {
    let root = tempfile::tempdir().unwrap();
    let weights = root.path().join(crate::DEFAULT_WEIGHTS);
    std::fs::create_dir_all(&weights).unwrap();
    for pretrained in Model::ALL.iter().filter_map(|model| model.pretrained()) {
        std::fs::write(weights.join(pretrained.file_name()), "").unwrap();
    }
    let table = format!("data = 'images'\nrecipe = 'auto'\n{settings}")
        .parse()
        .unwrap();
    RunConfig::load(&Sources {
        flags: Asked::from_texts(crate::asked::table_texts(&table))?,
        root: root.path().to_owned(),
        choice,
        ..Sources::default()
    })
}

fn config(settings: &str, choice: Option<Choice>) -> RunConfig {
    load(settings, choice).unwrap().config
}

fn constraints(settings: &str) -> Constraints {
    let selection = config(settings, None).selection.unwrap();
    selection.constraints.unwrap()
}

fn choice(epochs: Option<u32>) -> Option<Choice> {
    let tuning = |epochs| FineTuning {
        epochs,
        lr: 2e-4,
        has_random_head: false,
        has_whole_images: false,
        exchange: Default::default(),
        batch_size: None,
        follows_paper: false,
        augmentations: Augmentations {
            hflip: false,
            ..Augmentations::ALL
        },
    };
    Some(Choice {
        model: "resnet18".to_owned(),
        image_size: 96.into(),
        is_letterboxed: false,
        is_multilayer: false,
        fine_tuning: epochs.map(tuning),
    })
}

#[test]
fn a_flag_closes_only_its_own_part_of_the_search() {
    let all = constraints("");
    assert!(all.may_probe && all.may_fine_tune && all.tunes_lr && all.tunes == Augmentations::ALL);
    assert_eq!(
        (all.image_size, all.epochs, all.min_epochs),
        (None, None, 1)
    );
    let check = |settings, close: fn(&mut Constraints)| {
        let mut expected = all;
        close(&mut expected);
        assert_eq!(constraints(settings), expected, "{settings}");
    };
    check("patience = 2", |_| {});
    check("model = 'auto'\nlayer-lr = 'auto'", |_| {});
    check("image-size = 112", |open| {
        open.image_size = Some(112.into())
    });
    check("epochs = 4", |open| {
        (open.epochs, open.multilayer) = (Some(4), Multilayer::Never)
    });
    check("layer-lr = 1e-4", |open| open.tunes_lr = false);
    check("vflip = 0", |open| open.tunes.vflip = false);
    check("affine-degrees = 5", |open| {
        (open.tunes.affine, open.tunes_crops) = (false, false)
    });
    check("effort = 'quick'", |open| open.effort = Effort::Quick);
    check("augment = 'none'", |open| {
        (open.tunes, open.tunes_crops) = (Augmentations::default(), false);
    });
    check("warmup-epochs = 4", |open| open.min_epochs = 5);
    check("freeze = 'none'", |open| {
        (open.may_probe, open.multilayer) = (false, Multilayer::Never)
    });
    check("head = 'random'", |open| {
        (open.may_probe, open.tunes_head, open.multilayer) = (false, false, Multilayer::Never)
    });
    check("candidates = 5", |open| open.candidates = Some(5));
    let frozen = constraints("model = 'resnet18'\nfreeze = 'stem,layer1,layer2,layer3,layer4'");
    assert!(frozen.may_probe && !frozen.may_fine_tune);
}

#[test]
fn a_flag_changes_only_itself_in_the_chosen_settings() {
    for epochs in [None, Some(7)] {
        let plain = config("", choice(epochs));
        for (key, value) in [
            ("layer-lr", "1e-5"),
            ("micro-batch", "16"),
            ("global-batch", "64"),
            ("image-size", "48"),
            ("augment", "flip"),
            ("hflip", "0.25"),
            ("label-smoothing", "0.2"),
            ("validation-fraction", "0.3"),
        ] {
            let config = config(&format!("{key} = '{value}'"), choice(epochs));
            let changed = config.changed(&plain);
            assert!(
                changed.len() == 1 && changed[0].starts_with(key),
                "{changed:?}"
            );
        }
    }
}

#[test]
fn early_stopping_starts_late_unless_the_user_sets_it_up() {
    let start = |settings| config(settings, choice(Some(10))).early_stopping_start;
    assert_eq!(["", "patience = 2", "head = 'probe'"].map(start), [8, 1, 1]);
}

#[test]
fn a_stored_choice_repeats_without_trials() {
    let tuned = config("", choice(Some(7)));
    let training = &tuned.training;
    assert_eq!(
        (tuned.preprocessing.image_size.side(), tuned.epochs),
        (96, 7)
    );
    assert_eq!(
        (training.hflip, training.vflip),
        (FlipChance::NEVER, FlipChance::Auto)
    );
    assert!(tuned.layer_lr.values().all(|lr| lr == 2e-4) && !training.refit);
    let probe = config("", choice(None));
    assert!(probe.training.refits() && probe.training.augment == Augment::None);
    assert_eq!((probe.epochs, probe.training.frozen_stages(1)), (1, 5));
    for config in [tuned, probe] {
        let again = assert_repeats(&config);
        assert_eq!((again.selection, again.validation_fraction), (None, 0.1));
    }
}

#[test]
fn frozen_batch_norm_gets_a_tenth_of_the_learning_rate() {
    for (settings, lr) in [
        ("model = 'resnet18'\nimage-size = 64", 1e-3),
        // The last feature map has one pixel, so the recipe freezes BatchNorm itself.
        ("model = 'resnet18'\nimage-size = 32", 1e-4),
        ("model = 'efficientnet_b0'\nbatch-norm = 'frozen'", 2e-4),
        ("model = 'convnext_tiny'\nbatch-norm = 'frozen'", 3e-4),
        (
            "model = 'resnet18'\nimage-size = 32\nlayer-lr = '1e-3'",
            1e-3,
        ),
    ] {
        let rates = config(settings, None).layer_lr;
        assert_eq!(rates.values().last(), Some(lr), "{settings}");
    }
}

#[test]
fn a_thorough_search_has_more_backbones_and_caches_larger_images() {
    for (settings, backbones, size) in [("", 4, 224), ("effort = 'thorough'", 5, 448)] {
        let config = config(settings, None);
        assert!(
            config.to_toml().contains("effort = "),
            "a resume must plan with the same effort"
        );
        assert_eq!(
            (
                config.selection.unwrap().candidates.len(),
                config.preprocessing.image_size.side()
            ),
            (backbones, size)
        );
    }
}

#[test]
fn the_large_backbones_are_candidates_only_for_large_data_that_may_train_on_gpus_without_a_limit() {
    let folder = tempfile::tempdir().unwrap();
    for (images, settings, large) in [
        (11_000, "device = 'cuda'", 2),
        (11_000, "device = 'cuda'\neffort = 'thorough'", 2),
        (11_000, "no-spawn = true", 2),
        (9_000, "device = 'cuda'", 0),
        (11_000, "device = 'cpu'", 0),
        (11_000, "device = 'cuda'\nmodel = 'convnext_tiny'", 0),
        (11_000, "device = 'cuda'\nmax-model-size = 200", 0),
        (11_000, "device = 'cuda'\nmax-latency = 500", 0),
    ] {
        let list = folder.path().join(format!("{images}.csv"));
        std::fs::write(&list, "a.jpg,ant\n".repeat(images)).unwrap();
        let config = crate::tests::config(&format!("data = {list:?}\nrecipe = 'auto'\n{settings}"));
        let candidates = config.selection.unwrap().candidates;
        let recipes = candidates
            .iter()
            .filter_map(|config| PaperRecipe::of(config.model_name()));
        assert_eq!(recipes.count(), large, "{images} {settings}");
    }
}

#[test]
fn a_papers_hyperparameters_apply_only_if_the_choice_says_so_and_yield_to_the_users() {
    let values = |settings, follows_paper| {
        let mut choice = choice(Some(7)).unwrap();
        choice.model = "convnext_base".to_owned();
        choice.fine_tuning.as_mut().unwrap().follows_paper = follows_paper;
        let config = assert_repeats(&config(settings, Some(choice)));
        [
            config.layer_decay,
            config.training.weight_decay,
            config.training.drop_path,
        ]
    };
    assert_eq!(values("", true), [0.8, 1e-8, 0.2]);
    assert_eq!(values("", false), [0.9, 0.05, 0.0]);
    assert_eq!(values("optimizer = 'sgd'", true), [0.8, 0.0, 0.2]);
    assert_eq!(
        values("layer-decay = 1\nweight-decay = 0.1\ndrop-path = 0", true),
        [1.0, 0.1, 0.0]
    );
}

#[test]
fn a_small_data_set_gets_more_validation_images_unless_an_older_version_stored_the_settings() {
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path();
    for file in 0..2000 {
        let class = data.join(["ant", "bee"][file % 2]);
        std::fs::create_dir_all(&class).unwrap();
        std::fs::write(class.join(format!("{file}.jpg")), "").unwrap();
    }
    for (images, settings, fraction) in [
        (100, "effort = 'normal'", 0.2),
        (800, "effort = 'normal'", 0.13),
        (2000, "effort = 'normal'", 0.1),
        (100, "effort = 'normal'\nvalidation-fraction = 0.05", 0.05),
        (100, "", 0.1),
    ] {
        let images = format!("data = {data:?}\nlimit-per-class = {}", images / 2);
        let stored = "recipe = 'auto'\nmodel = 'resnet18'\npretrained = 'a.pth'\nimage-size = 64\nfreeze = 'none'\n\
            epochs = 3\nlayer-lr = 1e-4\nhflip = 0\nvflip = 0";
        let config = crate::tests::config(&format!("{images}\n{stored}\n{settings}"));
        assert_eq!(
            assert_repeats(&config).validation_fraction,
            fraction,
            "{images} {settings}"
        );
    }
}

#[test]
fn every_choice_that_the_search_may_make_is_valid() {
    for settings in [
        "epochs = 1",
        "warmup-epochs = 3",
        "micro-batch = 5",
        "image-size = 32",
        "effort = 'thorough'",
        "effort = 'thorough'\nimage-size-schedule = '128:3,224'",
        "optimizer = 'sgd'",
        "balance = 'auto'",
        "image-size-schedule = '128:3,224'",
        "model = 'resnet18'\nfreeze = 'stem'\nunfreeze-epoch = 4",
    ] {
        let selection = config(settings, None).selection.unwrap();
        let constraints = selection.constraints.unwrap();
        let mut choices = Vec::from_iter(choice(Some(constraints.min_epochs)));
        choices.extend(choice(None).filter(|_| constraints.may_probe));
        for mut choice in choices {
            choice.image_size = constraints.image_size.unwrap_or(112.into());
            for candidate in &selection.candidates {
                choice.model = candidate.training.model.name().to_owned();
                load(settings, Some(choice.clone())).expect(settings);
            }
        }
    }
}

#[test]
fn settings_that_leave_nothing_to_try_are_refused() {
    for (settings, words) in [
        ("pretrained = 'none'", "needs pretrained weights"),
        (
            "pretrained = 'a.pth'",
            "pretrained needs a specific model, not recipe auto",
        ),
        (
            "model = 'resnet18'\nlr-finder = true",
            "finds its own learning rate",
        ),
        ("model = 'resnet81'", "resnet81"),
    ] {
        let refused = load(settings, None).unwrap_err().to_string();
        assert!(refused.contains(words), "{refused}");
    }
}

#[test]
fn precise_batch_norm_is_stored_from_the_start_and_an_older_run_goes_without() {
    let stored = |text: &str| {
        let run = tempfile::tempdir().unwrap();
        let file = run.path().join("config.toml");
        std::fs::write(&file, text).unwrap();
        let loaded = RunConfig::of_file(file).unwrap();
        loaded.config.training.precise_batch_norm
    };
    let chosen = config("", choice(Some(7)));
    for run in [&config("", None), &chosen] {
        let text = run.to_toml();
        assert_eq!(stored(&text), 256);
        let older = text.replace("presentation = \"apply\"\n", "");
        assert_eq!(stored(&older.replace("precise-batch-norm = 256\n", "")), 0);
    }
    let mut older = chosen.candidate_settings();
    older.remove("precise-batch-norm");
    let candidate = chosen.with_candidate(&older, None).unwrap();
    assert_eq!(candidate.training.precise_batch_norm, 0);
    let off = config("precise-batch-norm = 0", choice(Some(7)));
    assert_eq!(off.changed(&chosen), ["precise-batch-norm 256 -> 0"]);
}

#[test]
fn a_multilayer_head_is_one_candidate_among_others() {
    let settings = "head = 'multilayer'";
    let expected = Constraints {
        multilayer: Multilayer::Always,
        ..constraints("")
    };
    assert_eq!(constraints(settings), expected);
    let open = load(settings, None).unwrap();
    assert!(open.config.to_toml().contains("multilayer"));
    let listed = open
        .listed()
        .into_iter()
        .find(|setting| setting.key == "head")
        .unwrap();
    assert_eq!([listed.value, listed.from], ["multilayer", "flag"]);
    let multilayer = choice(None).map(|probe| Choice {
        is_multilayer: true,
        ..probe
    });
    let heads = [multilayer, choice(None), choice(Some(7))].map(|choice| {
        let config = config(settings, choice);
        (
            config.training.head,
            config.precision == crate::Precision::Fp32,
        )
    });
    let expected = [
        (Head::Multilayer, true),
        (Head::Probe, false),
        (Head::Random, false),
    ];
    assert_eq!(heads, expected);
}

#[test]
fn a_multilayer_head_is_tried_unasked_unless_a_setting_rules_it_out() {
    assert_eq!(constraints("").multilayer, Multilayer::IfCheap);
    for settings in [
        "timm-compatible = true",
        "head = 'probe'",
        "epochs = 5",
        "precision = 'bf16'",
        "max-model-size = 500",
    ] {
        let open = constraints(settings);
        assert_eq!(
            (open.multilayer, open.may_probe),
            (Multilayer::Never, true),
            "{settings}"
        );
    }
    let chosen = choice(None).map(|probe| Choice {
        is_multilayer: true,
        ..probe
    });
    assert_eq!(config("", chosen).training.head, Head::Multilayer);
}

#[test]
fn settings_that_rule_out_a_multilayer_head_are_refused_before_any_trial() {
    for (settings, cause) in [
        ("epochs = 5", "cannot be trained further"),
        ("model = 'resnet18'\nfreeze = 'stem'", "frozen backbone"),
        ("precision = 'bf16'", "only in fp32"),
    ] {
        let error = load(&format!("head = 'multilayer'\n{settings}"), None).unwrap_err();
        assert!(error.to_string().contains(cause), "{error}");
    }
}
