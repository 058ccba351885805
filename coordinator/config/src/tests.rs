//! Tests of parsing, validation, and the round trip of a saved configuration.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;

use clap::Parser;
use coordinator_core::schedule::GroupLrs;
use models::Model;

use super::*;

#[derive(Parser)]
#[command(args_override_self = true)]
struct Cli {
    #[command(flatten)]
    train: TrainArgs,
}

/// The learning rates of the default recipe for a pretrained ResNet.
pub(crate) const DEFAULT_RATES: &str =
    "stem=1.64e-4,layer1=2.05e-4,layer2=2.56e-4,layer3=3.2e-4,layer4=4e-4,fc=5e-4";

pub(crate) struct Case {
    pub(crate) root: tempfile::TempDir,
    environment: Vec<(OsString, OsString)>,
}

impl Case {
    /// Creates an empty working directory, with these environment variables.
    pub(crate) fn with(variables: &[(&str, &str)]) -> Self {
        let owned = |&(name, value): &(&str, &str)| (name.into(), value.into());
        Self {
            root: tempfile::tempdir().unwrap(),
            environment: variables.iter().map(owned).collect(),
        }
    }

    /// Loads the settings from the text of a configuration file and from `flags`, written as on a command
    /// line.
    pub(crate) fn load(&self, file: Option<&str>, flags: &str) -> Result<Loaded, String> {
        let file = file.map(|text| {
            let path = self.root.path().join("run.toml");
            std::fs::write(&path, text).unwrap();
            path
        });
        let arguments = std::iter::once("coordinator").chain(flags.split_whitespace());
        let cli = Cli::try_parse_from(arguments);
        let cli = cli.map_err(|error| error.to_string().lines().next().unwrap_or("").to_owned())?;
        let mut flags = cli.train.settings;
        let read = flags.read_variables(self.environment.clone());
        read.map_err(|error| error.to_string())?;
        let loaded = RunConfig::load(&Sources {
            file,
            flags,
            root: self.root.path().to_owned(),
            ..Sources::default()
        });
        loaded.map_err(|error| error.to_string())
    }
}

fn refusal(file: Option<&str>, flags: &str) -> String {
    let message = Case::with(&[]).load(file, flags).unwrap_err();
    assert!(!message.contains('\n'), "more than one line: {message}");
    message
}

pub(crate) fn config(settings: &str) -> RunConfig {
    RunConfig::with(settings).unwrap().config
}

/// Asserts that the saved settings of `first` give the same results, and returns what they resolve to.
pub(crate) fn assert_repeats(first: &RunConfig) -> RunConfig {
    let again = config(&first.to_toml());
    assert_eq!(again.changed(first), [""; 0]);
    again
}

fn notes_with(loaded: &Loaded, words: &str) -> Vec<String> {
    let notes = loaded.notes.iter().filter(|note| note.contains(words));
    notes.cloned().collect()
}

#[test]
fn a_variable_that_is_not_utf_8_is_refused_where_it_would_count() {
    let unreadable = || OsString::from_vec(b"\xff".to_vec());
    let mut case = Case::with(&[]);
    let mut named = OsString::from("FINETUNE_");
    named.push(unreadable());
    for (key, value) in [
        (OsString::from("FINETUNE_EPOCHS"), unreadable()),
        (named, "1".into()),
    ] {
        case.environment = vec![(key, value)];
        let refused = case.load(None, "").unwrap_err();
        assert!(
            refused.contains("FINETUNE_") && refused.contains("UTF-8"),
            "{refused}"
        );
    }
    case.environment = vec![("PATH".into(), unreadable())];
    case.load(None, "").unwrap();
}

#[test]
fn the_demo_set_changes_defaults_but_nothing_that_was_given() {
    let sizes = |config: &RunConfig| {
        (
            config.preprocessing.image_size,
            config.global_batch,
            config.epochs,
        )
    };
    let case = Case::with(&[]);
    let loaded = case.load(Some("epochs = 15"), "").unwrap();
    let config = &loaded.config;
    assert_eq!(config.data, DataSource::Demo);
    assert_eq!(sizes(config), (64.into(), 32, 15));
    assert_eq!(config.training.model, Model::TINY);
    assert!(config.layer_lr.values().eq([3e-3; 6]));
    for given in ["--model resnet18", "--pretrained resnet18.pth"] {
        let config = case.load(None, given).unwrap().config;
        assert_eq!(config.training.model, Model::RESNET18, "{given}");
    }
    assert_eq!(notes_with(&loaded, "demo set").len(), 1);

    let create = |path| std::fs::create_dir_all(case.root.path().join(path)).unwrap();
    create("data/caltech101/101_ObjectCategories");
    // The file names of torchvision and of `fetch weights`.
    for weights in [
        "data/weights/resnet18-f37072fd.pth",
        "data/weights/resnet18.tv_in1k.safetensors",
    ] {
        create(weights);
        let Loaded { config, .. } = case.load(None, "").unwrap();
        assert_eq!(config.pretrained, Some(weights.into()));
    }
    let Loaded { config, .. } = case.load(None, "").unwrap();
    assert_eq!(config.data, DataSource::Directory(DEFAULT_DATA.into()));
    assert_eq!(sizes(&config), (224.into(), 32, 4));
    assert_eq!(layer_lr::format(&config.layer_lr), DEFAULT_RATES);
}

#[test]
fn misspelt_keys_are_refused_with_the_nearest_one() {
    #[rustfmt::skip]
    let files = [
        ("global-bacth = 3", "unknown key `global-bacth`; did you mean `global-batch`?"),
        ("global_batch = 3", "did you mean `global-batch`?"),
        ("xyzzy = 3", "`coordinator train --help` lists the known ones"),
        ("epochs = 3\nepochs 4", "line 2"),
        ("data = “photos”", "line 1: not valid TOML: replace '“' by a plain quote"),
        ("workers = two", "line 1: not valid TOML: a string must be in quotes"),
        ("pretrained = ''", "pretrained is empty; leave it out"),
        ("epochs = \"many\"", "epochs"),
        ("device = 'tpu'", "device must be one of auto, cpu, cuda, not tpu"),
        ("epochs = -1", "epochs"),
        ("weight-decay = -1", "weight-decay must be 0 or a positive"),
        ("batch-norm = 'no'", "(batch-norm is set in "),
    ];
    for (file, expected) in files {
        let message = refusal(Some(file), "");
        assert!(message.contains(expected), "{file}: {message}");
        assert!(message.contains("run.toml"), "{file}: {message}");
    }
}

#[test]
fn a_pipe_is_no_configuration_file() {
    let (reader, writer) = std::io::pipe().unwrap();
    drop(writer);
    let file = format!("/proc/self/fd/{}", std::os::fd::AsRawFd::as_raw_fd(&reader));
    let refused = RunConfig::of_file(file.into()).unwrap_err().to_string();
    assert!(refused.contains("it is a pipe"), "{refused}");
}

#[test]
fn a_bad_value_is_named_by_where_it_stands() {
    #[rustfmt::skip]
    let variables = [
        ("FINETUNE_EPOCHS", "0", "(epochs is set by FINETUNE_EPOCHS)"),
        ("FINETUNE_EPOCHS", "-1", "whole number from 1, not -1 (epochs is set by"),
        ("FINETUNE_DEVICE", "tpu", "not tpu (device is set by FINETUNE_DEVICE)"),
        ("FINETUNE_LAYER_LR", "x", "(layer-lr is set by FINETUNE_LAYER_LR)"),
        ("FINETUNE_NO_SPAWN", "x", "not x (no-spawn is set by"),
        ("FINETUNE_LISTEN", "localhost:1", "listen must be IP:PORT, not localhost:1"),
        ("FINETUNE_CHECKPOINT_EVERY", "0", "(checkpoint-every is set by FINETUNE_CHECKPOINT_EVERY)"),
        ("FINETUNE_WORKERS", "99", "workers is set by FINETUNE_WORKERS"),
    ];
    for (variable, value, expected) in variables {
        let message = Case::with(&[(variable, value)]).load(None, "").unwrap_err();
        assert!(message.contains(expected), "{message}");
        assert!(!message.contains('\n'), "{message}");
    }
    // An error names no source for a flag, and does not mention valid settings.
    let case = Case::with(&[("FINETUNE_EPOCHS", "0"), ("FINETUNE_WORKERS", "2")]);
    let flags = "--epochs 0 --threads-per-worker 0";
    let message = case.load(None, flags).unwrap_err();
    assert!(!message.contains("FINETUNE"), "{message}");
    let message = refusal(Some("patience = 0\nworkers = 2"), "");
    assert!(message.contains("(patience is set in "), "{message}");
    assert!(message.ends_with("run.toml)"), "{message}");
}

#[test]
fn a_saved_configuration_repeats_itself() {
    let case = Case::with(&[]);
    let flags = "--workers 2 --weight-decay 0.1 --batch-norm sync --optimizer sgd --nesterov --layer-lr fc=0.1 --limit-per-class 9 --lr-schedule cosine \
                 --metrics-linger 7 --precision bf16 --listen=0.0.0.0:7000 --token-file=token \
                 --tls-cert=cert --tls-key=key --tls-ca=ca --insecure --resize crop \
                 --exif-orientation apply \
                 --otlp-endpoint=http://collector:4317";
    let first = case.load(None, flags).unwrap().config;
    let saved = first.to_toml();
    // Saved settings must not depend on files that appear later.
    std::fs::create_dir_all(case.root.path().join(DEFAULT_DATA)).unwrap();
    let mut second = case.load(Some(&saved), "").unwrap().config;
    second.run_dir.clone_from(&first.run_dir);
    assert_eq!(second, first, "{saved}");
    let more = case.load(Some(&saved), "--workers 4").unwrap().config;
    assert_eq!((more.workers, more.max_workers), (4, 4));
}

#[test]
fn only_a_verbose_run_stores_that_key_and_a_resume_may_change_it() {
    let plain = Case::with(&[]).load(None, "").unwrap().config;
    assert!(!plain.verbose && !plain.to_toml().contains("verbose"));
    let case = Case::with(&[("FINETUNE_VERBOSE", "1")]);
    let verbose = case.load(Some(&plain.to_toml()), "").unwrap().config;
    assert!(verbose.verbose && verbose.to_toml().contains("verbose = true"));
    verbose.check_continues(&plain).unwrap();
    assert_eq!(verbose.changed(&plain), [""; 0]);
}

#[test]
fn timm_compatible_refuses_other_models_and_stays_on_a_resume() {
    let multilayer =
        "data = 'images'\npretrained = 'a.pth'\nmodel = 'resnet18'\nhead = 'multilayer'";
    let exported = concat!(
        "model = '",
        env!("CARGO_MANIFEST_DIR"),
        "/../../benchmarks/own-models/residual.safetensors'"
    );
    for (file, flags, advice) in [
        (multilayer, "", "use --head probe"),
        (multilayer, "--recipe auto", "use --head probe"),
        (exported, "", "name one with --model"),
    ] {
        Case::with(&[]).load(Some(file), flags).unwrap();
        let message = refusal(Some(file), &format!("{flags} --timm-compatible"));
        assert!(message.contains(advice), "{file} {flags}: {message}");
    }

    let off = config("data = 'demo'");
    let on = assert_repeats(&config("data = 'demo'\ntimm-compatible = true"));
    assert!(on.timm_compatible && !off.timm_compatible);
    let refused = off.check_continues(&on).unwrap_err().to_string();
    assert!(refused.contains("timm-compatible is true"), "{refused}");
}

#[test]
fn slices_are_balanced_only_where_results_do_not_depend_on_them() {
    let case = Case::with(&[]);
    for (flags, balances) in [
        ("--batch-norm sync", false),
        ("--balance auto", false),
        ("--balance auto --batch-norm per-rank", false),
        ("--balance auto --batch-norm sync", true),
        ("--balance auto --batch-norm frozen", true),
        ("--balance off --batch-norm frozen", false),
    ] {
        let loaded = case.load(None, flags).unwrap();
        assert_eq!(loaded.config.balances(), balances, "{flags}");
    }
}

#[test]
fn people_s_own_names_of_settings_are_settings() {
    let mut case = Case::with(&[]);
    let values = |loaded: Loaded| (loaded.config.layer_lr, loaded.config.global_batch);
    let (file, flags) = ("lr = 1e-4\nbatch-size = 16", "--lr 1e-4 --batch-size 16");
    let expected = (GroupLrs::uniform(Model::TINY.groups(), 1e-4), 16);
    assert_eq!(values(case.load(Some(file), "").unwrap()), expected);
    assert_eq!(values(case.load(Some("lr = 1"), flags).unwrap()), expected);
    case = Case::with(&[("FINETUNE_LR", "1e-4"), ("FINETUNE_BATCH_SIZE", "16")]);
    let loaded = case.load(Some("layer-lr = 'notebook'"), "").unwrap();
    assert_eq!(values(loaded), expected);
    let twice = refusal(Some("lr = 1\nlayer-lr = 'notebook'"), "");
    assert!(
        twice.ends_with("run.toml: two keys set layer-lr; leave one out"),
        "{twice}"
    );
    case = Case::with(&[("FINETUNE_LR", "1e-4"), ("FINETUNE_LAYER_LR", "1")]);
    let twice = case.load(None, "").unwrap_err();
    assert!(
        twice.starts_with("two variables set layer-lr, one of them FINETUNE_L"),
        "{twice}"
    );
}

#[test]
fn an_alias_of_a_value_is_stored_under_the_main_name() {
    for (key, variable, alias, name) in [
        ("layer-lr", "FINETUNE_LAYER_LR", "layerwise", "notebook"),
        ("layer-lr", "FINETUNE_LAYER_LR", "layerwise-low", "readme"),
        ("recipe", "FINETUNE_RECIPE", "full", "strong"),
    ] {
        // With `--model auto`, the run saves the values before they are resolved.
        for model in ["resnet18", "auto"] {
            let mut case = Case::with(&[]);
            let flags = format!("--data images --model {model} --run-dir run");
            let saved = |case: &Case, file: Option<&str>, more: &str| {
                let loaded = case.load(file, &format!("{flags} {more}"));
                loaded.unwrap().config.to_toml()
            };
            let expected = saved(&case, None, &format!("--{key} {name}"));
            assert_ne!(saved(&case, None, ""), expected);
            assert_eq!(saved(&case, None, &format!("--{key} {alias}")), expected);
            let file = format!("{key} = '{alias}'");
            assert_eq!(saved(&case, Some(&file), ""), expected);
            case.environment = vec![(variable.into(), alias.into())];
            assert_eq!(saved(&case, None, ""), expected);
        }
    }
}

#[test]
fn what_does_nothing_is_named() {
    let mut case = Case::with(&[]);
    let random = case.load(None, "--recipe quick --data x --pretrained none");
    let notes = random.unwrap().notes.join("\n");
    assert!(notes.contains("head: random, as"), "{notes}");

    let worker = include_str!("../../../worker/src/cli.rs").split('"');
    let of_worker = worker.filter(|word| word.starts_with("FINETUNE_"));
    let of_worker = of_worker
        .filter(|name| !name.ends_with("FORMAT"))
        .map(|name| (name, "1"));
    let foreign = [
        ("FINETUNE_PORT", "tcp://10.0.0.1:80"),
        ("FINETUNE_SERVICE_HOST", "10.0.0.1"),
    ];
    let named = [("FINETUNE_XYZZY", "1"), ("FINETUNE_IMAGE_SZE", "1")];
    case = Case::with(&Vec::from_iter(of_worker.chain(foreign).chain(named)));
    assert_eq!(
        notes_with(&case.load(None, "").unwrap(), "ignoring"),
        [
            "ignoring the variable FINETUNE_XYZZY: there is no such setting",
            "ignoring the variable FINETUNE_IMAGE_SZE; did you mean FINETUNE_IMAGE_SIZE?"
        ]
    );
}

/// Invalid flags, each with a fragment of its error message.
#[rustfmt::skip]
const BROKEN: &[(&str, &str)] = &[
    ("--workers 0", "'--workers <N>': must be a whole number from 1"),
    ("--workers 3 --global-batch 2", "--batch-size 2 is smaller than workers 3"),
    ("--recipe strong --workers 33", "global-batch is set by --recipe strong"),
    ("--epochs 0", "must be a whole number from 1"),
    ("--patience 1.5", "must be a whole number from 1"),
    ("--min-delta=-1", "must be 0 or a positive number"),
    ("--min-delta nan", "must be 0 or a positive number"),
    ("--image-size 31", "from 32 to 4096"),
    ("--image-size 4097", "from 32 to 4096"),
    ("--image-size 32", "leaves one pixel to the last layers"),
    ("--validation-fraction 1", "between 0 and 1, both excluded"),
    ("--validation-fraction nan", "between 0 and 1, both excluded"),
    ("--test-fraction 1", "at least 0 and less than 1"),
    ("--test-fraction=-0.1", "at least 0 and less than 1"),
    ("--test-fraction 0.5 --validation-fraction 0.5", "leave nothing to train on"),
    ("--validation x --validation-fraction 0.2 --data y", "validation-fraction contradicts validation,"),
    ("--validation x --split random --data y", "split contradicts"),
    ("--validation x --data demo", "with demo: the demo set"),
    ("--validation x --data y.CSV", "with y.CSV: both must be folders"),
    ("--limit-per-class 0", "from 1 to 4294967295"),
    ("--layer-lr fc=-1", "--lr of fc"),
    ("--layer-lr uniform=0", "nothing would be trained"),
    ("--layer-lr notebok", "a preset (auto, "),
    ("--max-time soon", "like 90s, 10m, 1h30m or 2d"),
    ("--lr-gamma 0", "above 0 and at most 1"),
    ("--warmup-epochs 3 --epochs 3", "warmup-epochs 3 leaves no epoch"),
    ("--jpeg-draft 1", "must be 0 or at least image-size"),
    ("--nesterov", "nesterov needs optimizer sgd"),
    ("--optimizer sgd --nesterov --momentum 0", "a momentum above 0"),
    ("--freeze fc --layer-lr stem=0,layer1=0,layer2=0,layer3=0,layer4=0", "freeze leaves nothing to train"),
    ("--unfreeze-epoch 2", "unfreeze-epoch needs freeze"),
    ("--image-size 192 --image-size-schedule 128:3,224", "image-size-schedule must end with image-size 192"),
    (
        "--epochs 3 --image-size 224 --image-size-schedule 128:3,224",
        "image-size-schedule does not reach 224 pixels by the last epoch, 3",
    ),
    ("--max-time 1h --image-size 224 --image-size-schedule 128:3,224", "max-time expects epochs to take as long"),
    ("--quarantine 5", "LOSSES:SECONDS like 5:600"),
    ("--collective-timeout 60", "collective-timeout 60 must be shorter than stall-timeout 60"),
    ("--grace 0", "from 1 to 86400"),
    ("--hold-timeout 86401", "from 0 to 86400"),
    ("--threads-per-worker 8193", "from 1 to 8192"),
    ("--seed 9223372036854775808", "from 0 to 9223372036854775807"),
    ("--listen 0.0.0.0:9 --metrics-listen 0.0.0.0:9", "are both 0.0.0.0:9"),
    (
        "--listen 0.0.0.0:7000",
        "listen 0.0.0.0:7000 can be reached from other machines: give --tls-cert, --tls-key \
             and --tls-ca, or --token-file, so that only your workers join, or --insecure",
    ),
    ("--otlp-endpoint https://collector:4317", "otlp-endpoint must be http://HOST:PORT"),
    ("--tls-cert a --listen [::]:7000", "belong together; add --tls-key and --tls-ca"),
];

#[test]
fn every_rule_refuses_what_it_forbids() {
    for (flags, expected) in BROKEN {
        let message = refusal(None, flags);
        assert!(message.contains(expected), "{flags}: {message}");
    }
    let both = refusal(None, "--workers 3 --global-batch 2 --warmup-epochs 5");
    assert!(
        both.contains("--batch-size 2") && both.contains("warmup-epochs 5"),
        "{both}"
    );
}
