//! Converts a run's settings into the inputs of the core state machine, the model card and TensorBoard.

use std::path::Path;

use coordinator_config::{self as config, DataSource, RunConfig, Selection, Settings as _};
use coordinator_core::RunSpec;
use coordinator_core::budget::Budget;
use coordinator_core::early_stopping::Rule;
use coordinator_core::event::Precision;
use coordinator_core::run::{NetworkTiming, PreciseBatchNorm, Scope};
use coordinator_core::schedule::{Decay, Schedule};
use coordinator_core::search::{Backbone, Constraints, Space};
use coordinator_core::split::{Division, Flip, Method, UsedImages};
use coordinator_server::observe::{About, metric_tags};
use models::Model;
use rundir::BEST_WEIGHTS;
use rundir::tensorboard::{Setting, Settings};
use settings::augment::{Augment, FlipChance};
use settings::training::{ClassWeights, Head, Training};

const VALIDATION_CHUNK: usize = 64;

pub fn shown(config: &RunConfig) -> Settings {
    let value = |value: &toml::Value| match value {
        toml::Value::Boolean(truth) => Setting::Bool(*truth),
        toml::Value::Integer(number) => Setting::Number(*number as f64),
        toml::Value::Float(number) => Setting::Number(*number),
        other => Setting::Text(config::value_text(other)),
    };
    let values = config.result_settings();
    Settings {
        values: values
            .map(|(setting, own)| (setting.name.to_owned(), value(&own)))
            .collect(),
        metric_tags: metric_tags(config.layout.objective()),
    }
}

pub fn about(config: &RunConfig) -> About {
    let name = |path: &Path| {
        let name = path.file_name().unwrap_or(path.as_os_str());
        name.to_string_lossy().into_owned()
    };
    // Every run's best weights have the same file name, so include the name of the run.
    let weights = |path: &Path| match path.parent() {
        Some(run) if path.ends_with(BEST_WEIGHTS) => format!("{}/{BEST_WEIGHTS}", name(run)),
        _ => name(path),
    };
    let settings = config
        .result_settings()
        .filter(|(setting, _)| !(setting.is_path || setting.is_private));
    let (model, pretrained) = (config.training.model, config.pretrained.as_deref());
    let is_untrained = pretrained.is_some_and(weight_files::is_untrained);
    About {
        name: name(&config.run_dir),
        objective: config.layout.objective(),
        model,
        readout: config.training.head.readout(),
        data: match &config.data {
            DataSource::Demo => "demo".to_owned(),
            DataSource::Directory(path) => name(path),
        },
        is_demo: config.data == DataSource::Demo,
        pretrained: pretrained.filter(|_| !is_untrained).map(weights),
        preprocessing: config.preprocessing,
        probes_first: config.training.head.is_probe(),
        settings: settings
            .map(|(setting, value)| (setting.name.to_owned(), config::value_text(&value)))
            .collect(),
    }
}

pub fn schedule(config: &RunConfig) -> Schedule {
    Schedule {
        base: config.layer_lr.clone(),
        decay: match config.lr_schedule {
            _ if config.lr_finder => Decay::Sweep,
            config::LrSchedule::Constant => Decay::Constant,
            config::LrSchedule::Step => Decay::Step {
                every: config.lr_step_epochs,
                gamma: config.lr_gamma,
            },
            config::LrSchedule::Cosine => Decay::Cosine,
        },
        layer_decay: config.layer_decay,
        per_step: config.lr_interval == config::LrInterval::Step,
        probes_first: config.training.head.is_probe(),
        warmup_epochs: config.warmup_epochs,
        frozen: config.training.freeze.clone(),
        unfreeze_epoch: config.training.unfreeze_epoch,
    }
}

/// Returns the candidates that have pretrained weights, each with the path of its weight file.
fn with_weights(selection: &Selection) -> impl Iterator<Item = (&RunConfig, String)> {
    let configs = selection.candidates.iter();
    configs.filter_map(|config| {
        let weights = config.pretrained.as_ref()?;
        Some((config, weights.to_string_lossy().into_owned()))
    })
}

fn search(config: &RunConfig) -> Option<Space> {
    let selection = config.selection.as_ref()?;
    let backbone = |(config, weights): (&RunConfig, String)| {
        let model = config.training.model;
        Backbone {
            model: model.name().to_owned(),
            weights,
            cost: model.cost(),
            parameters: model
                .architecture(config.preprocessing.input_shape())
                .parameters(0),
            size_multiple: model.patch_size().unwrap_or(1),
            is_probed: Model::BACKBONES.contains(&model),
            fits_head: config.training.head != Head::Random,
            batch_size: config.global_batch,
            schedule: schedule(config),
            training: config.training.texts(),
        }
    };
    let only_model = Constraints::only_model(config.preprocessing.image_size);
    Some(Space {
        constraints: selection.constraints.unwrap_or(only_model),
        backbones: with_weights(selection).map(backbone).collect(),
    })
}

fn precise_batch_norm(training: &Training) -> Option<PreciseBatchNorm> {
    let first_epoch = training.first_epoch_with_statistics()?;
    (training.precise_batch_norm > 0).then_some(PreciseBatchNorm {
        images: training.precise_batch_norm as usize,
        first_epoch,
    })
}

/// Returns the flips that the run would use although the user has not asked for them.
fn optional_flips(config: &RunConfig) -> Vec<Flip> {
    let augments = config.training.augment >= Augment::Flip;
    let flips = [
        (config.training.hflip, Flip::Horizontal),
        (config.training.vflip, Flip::Vertical),
    ]
    .into_iter();
    let optional = flips.filter(|(chance, _)| augments && *chance == FlipChance::Auto);
    optional.map(|(_, flip)| flip).collect()
}

pub fn run_spec(config: &RunConfig) -> RunSpec {
    let annotations = config.annotations.as_ref();
    let distillation = annotations.and_then(|annotations| annotations.distillation.as_ref());
    RunSpec {
        scope: Scope::Whole,
        is_fold: false,
        workers: config.workers,
        local_ranks: config.local_workers() as u32,
        min_workers: config.min_workers,
        max_workers: config.max_workers,
        spares: config.all_spares(),
        start_timeout: config.start_timeout,
        rejoin_timeout: config.rejoin_timeout,
        hold_timeout: config.hold_timeout,
        quarantine: config.quarantine,
        max_restarts: config.max_restarts,
        stall_timeout: config.stall_timeout,
        checkpoints: config.checkpoint_every,
        grace: config.grace,
        global_batch: config.global_batch,
        grouping: config.grouping(),
        balance: config.balances(),
        exchange: config.exchange(),
        network: NetworkTiming::Report,
        has_uniform_steps: config.training.unfreeze_epoch == 0
            && config.training.image_size_schedule.last.is_none()
            && !config.lr_finder,
        objective: config.layout.objective(),
        balance_classes: config.training.class_weights == ClassWeights::Balanced,
        precise_batch_norm: precise_batch_norm(&config.training),
        optional_flips: optional_flips(config),
        division: Division {
            method: match config.split {
                config::SplitMethod::Stratified => Method::Stratified,
                config::SplitMethod::Random => Method::Random,
            },
            validation: config.validation_fraction,
            test: config.test_fraction,
        },
        division_asked: config.division_asked(),
        inherited: UsedImages::default(),
        unlabelled: distillation.map_or(0, |distillation| distillation.unlabelled.len()),
        validation_chunk: VALIDATION_CHUNK,
        seed: config.seed,
        search: search(config),
        schedule: schedule(config),
        budget: Budget {
            epochs: if config.lr_finder { 1 } else { config.epochs },
            time: config.max_time,
        },
        stopping: Rule {
            patience: config.patience,
            min_delta: config.min_delta,
            start_epoch: config.early_stopping_start,
            patience_start: config.patience_start(),
        },
        metric: config.chosen_metric(),
        compares_calibrated_loss: config.metric.is_none()
            && config.recipe != config::Preset::Notebook,
        min_recall: config.min_recall.clone().unwrap_or_default().0,
        limited_outputs: (config.required_score.iter())
            .flat_map(|required| &required.outputs)
            .map(|(name, _)| name.clone())
            .collect(),
        strict_data: config.strict_data,
        streams_from: config.streams_from(),
        precision: match config.precision {
            config::Precision::Auto => None,
            config::Precision::Fp32 => Some(Precision::Fp32),
            config::Precision::Bf16 => Some(Precision::Bf16),
            config::Precision::Fp16 => Some(Precision::Fp16),
        },
        threads_per_worker: config.threads_per_worker,
        max_threads: u32::MAX,
    }
}
