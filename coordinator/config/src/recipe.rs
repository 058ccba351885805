//! The recipes: each changes some of the declared defaults. docs/development/design-decisions.md explains their values, and
//! `models` has those that depend on the family.

use std::sync::LazyLock;

use clap::ValueEnum;
use coordinator_core::run::Cadence;
use coordinator_core::schedule::GroupLrs;
use declaration::Settings;
use models::Model;
use settings::augment::Augment;
use settings::layout::Objective;
use settings::preprocessing::Preprocessing;
use settings::training::{BatchNorm, Convolution, Head, Optimizer};

use super::facts::InitialWeights;
use super::{Asked, LrInterval, LrSchedule, Precision, Preset, RunConfig, Texts, batch};

pub(super) const WEIGHT_DECAY: f64 = 0.05;

/// The share of the head's learning rate that the default recipe gives the first group: a decay of 0.8 per group of a ResNet.
const FIRST_SHARE: f64 = 0.32768;

impl Preset {
    /// Gives `config`, which has its model and its task, the values of this recipe.
    pub(super) fn set(self, config: &mut RunConfig, weights: &InitialWeights, only_probes: bool) {
        let model = config.training.model;
        let first_stages = model
            .fine_tuning()
            .frozen_stages
            .min(weights.trained_stages(model));
        match self {
            Self::Default if weights.are_pretrained() => default(config),
            Self::Default => {}
            Self::Auto => auto(config, weights, only_probes),
            Self::Probe => probe(config),
            Self::Notebook => notebook(config),
            Self::Finetune => finetune(config, first_stages),
            Self::Transfer => transfer(config, first_stages),
            Self::Strong => strong(config),
            Self::Quick => quick(config),
        }
    }

    /// Whether the recipe freezes stages, which makes no sense with random weights.
    pub(super) fn needs_pretrained(self) -> bool {
        matches!(self, Self::Probe | Self::Finetune | Self::Transfer)
    }
}

/// Whether the settings freeze the whole backbone for good, which makes a run of the auto recipe a linear probe.
pub(super) fn freezes_backbone(config: &RunConfig) -> bool {
    let training = &config.training;
    training.unfreeze_epoch == 0
        && training.stages_without_gradients(1) == stages(training.model).len()
}

/// Returns the parameter groups of the backbone.
pub(super) fn stages(model: Model) -> Vec<String> {
    let mut groups = model.groups();
    groups.pop();
    groups
}

/// Freezes the weights and the running statistics of the first `count` stages.
fn freeze(config: &mut RunConfig, count: usize) {
    config.training.freeze = stages(config.training.model);
    config.training.freeze.truncate(count);
    config.training.freeze_batch_norm = true;
}

/// Small batches, with decaying learning rates.
fn cosine(config: &mut RunConfig) {
    config.global_batch = batch::SMALLEST;
    config.lr_schedule = LrSchedule::Cosine;
}

/// AdamW with a warmup and a cosine schedule, as timm fine-tunes.
fn adamw(config: &mut RunConfig) {
    cosine(config);
    config.training.optimizer = Optimizer::Adamw;
    config.training.weight_decay = WEIGHT_DECAY;
    config.training.filter_bias_and_norm = true;
    config.lr_interval = LrInterval::Step;
    config.warmup_epochs = 1;
}

/// Fine-tunes all layers behind a fitted head, for so few epochs that augmentation would only slow the fit down.
/// `small_images` changes some of these values.
fn default(config: &mut RunConfig) {
    adamw(config);
    (config.epochs, config.patience) = (4, 2);
    let training = &mut config.training;
    training.head = Head::Soft;
    // In a short run, the running statistics lag behind the weights, which harms the other families far more than a ResNet.
    if training.model.is_resnet() {
        (training.batch_norm, training.precise_batch_norm) = (BatchNorm::Ghost, 256);
    } else {
        training.batch_norm = BatchNorm::Frozen;
    }
    // On a CPU, MobileNetV3 and EfficientNet train over twice as fast with the fused kernels as with libtorch's in bf16.
    if training.model.has_batch_norm() && !training.model.is_resnet() {
        training.convolution = fp32_kernels(config.precision);
    }
    if config.layout.objective().has_classes() {
        training.label_smoothing = 0.1;
    }
}

/// Returns the learning rates of the default recipe. They rise geometrically from the first group to the head.
pub(super) fn default_rates(config: &RunConfig, weights: &InitialWeights) -> GroupLrs {
    let (model, top) = (config.training.model, all_layers_lr(config) / 2.0);
    let first_share: f64 = if weights.allow_layer_decay(model) {
        FIRST_SHARE
    } else {
        1.0
    };
    let groups = model.groups();
    let last = groups.len() - 1;
    let rates = (0..=last)
        .rev()
        .map(|depth| top * first_share.powf(depth as f64 / last as f64));
    groups.into_iter().zip(rates).collect()
}

/// Returns the learning rate at which all layers are fine-tuned, before any scaling for the batch size.
pub(super) fn all_layers_lr(config: &RunConfig) -> f64 {
    let model = config.training.model;
    let lr = model.fine_tuning().all_layers_lr;
    // The usual rates suit BatchNorm in training mode. With frozen running statistics, they often leave a model near chance.
    let has_frozen_statistics =
        model.has_batch_norm() && config.training.batch_norm == BatchNorm::Frozen;
    match has_frozen_statistics && !freezes_backbone(config) {
        true => super::layer_lr::rounded(lr / 10.0),
        false => lr,
    }
}

/// Returns the setting with which `--precision auto` prefers the project's fp32 kernels to libtorch's in bf16. The speed of
/// the project's own bf16 kernels is unmeasured, so asking for that precision alone does not select them.
pub(super) fn fp32_kernels(precision: Precision) -> Convolution {
    match precision {
        Precision::Bf16 => Convolution::Auto,
        _ => Convolution::Fused,
    }
}

/// The values of `--recipe auto` that do not depend on its trials.
fn auto(config: &mut RunConfig, weights: &InitialWeights, only_probes: bool) {
    config.checkpoint_every = Cadence::Adaptive;
    config.training.convolution = fp32_kernels(config.precision);
    config.training.precise_batch_norm = 256;
    if only_probes {
        probe(config);
        config.training.refit = true;
        return;
    }
    adamw(config);
    regularize(config);
    let model = config.training.model;
    config.training.batch_norm = BatchNorm::Ghost;
    // The rates and the order of the candidates were chosen with random heads for the models with BatchNorm.
    if !weights.is_untrained && !model.has_batch_norm() {
        config.training.head = Head::Soft;
    }
    if weights.allow_layer_decay(model) {
        config.layer_decay = model.fine_tuning().layer_decay;
    }
}

/// A crop rarely changes an image's class, but it can cut off what a label refers to, and it changes counts and sizes.
fn regularize(config: &mut RunConfig) {
    let training = &mut config.training;
    training.augment = Augment::Standard;
    match config.layout.objective() {
        Objective::SingleLabel => {
            training.label_smoothing = 0.1;
            training.crop_scale = 0.6;
            training.affine_degrees = 15.0;
        }
        Objective::MultiLabel => training.crop_scale = 0.8,
        Objective::Regression => training.augment = Augment::Flip,
    }
}

fn probe(config: &mut RunConfig) {
    freeze(config, usize::MAX);
    config.training.head = Head::Probe;
    config.training.batch_norm = BatchNorm::Frozen;
    // A CPU then folds BatchNorm into fp32 convolutions. In bf16, it would compute in batches of four.
    if config.training.model.has_batch_norm() {
        config.training.convolution = fp32_kernels(config.precision);
    }
    config.global_batch = batch::SMALLEST;
    config.epochs = 1;
}

/// The declared defaults, with images read as by torchvision's `ImageFolder`.
fn notebook(config: &mut RunConfig) {
    let (reading, torchvision) = (&mut config.preprocessing, Preprocessing::TORCHVISION);
    reading.exif_orientation = torchvision.exif_orientation;
    reading.transparency = torchvision.transparency;
    reading.bit_depth = torchvision.bit_depth;
}

/// Without a warmup, AdamW's first steps would undo the linear probe.
fn finetune(config: &mut RunConfig, frozen_stages: usize) {
    adamw(config);
    freeze(config, frozen_stages);
    config.training.head = Head::Probe;
    config.training.batch_norm = BatchNorm::Frozen;
    config.epochs = 1 + config.training.model.fine_tuning().epochs;
}

/// The trained stages use batch statistics: with running statistics, a ResNet only scales its logits up until no loss is
/// left to learn from.
fn transfer(config: &mut RunConfig, frozen_stages: usize) {
    cosine(config);
    freeze(config, frozen_stages);
    config.training.head = Head::Soft;
    config.training.batch_norm = BatchNorm::Ghost;
    config.epochs = 3;
}

/// The higher patience lets the schedule finish, and SyncBatchNorm suits the small batch of each worker.
fn strong(config: &mut RunConfig) {
    cosine(config);
    config.training.batch_norm = BatchNorm::Sync;
    config.patience = 5;
}

/// With the pretrained statistics, training the backbone would gain nothing over the linear probe.
fn quick(config: &mut RunConfig) {
    cosine(config);
    config.training.head = Head::Fitted;
    config.training.batch_norm = BatchNorm::Sync;
    config.epochs = 4;
}

/// Returns the values in which `recipe` departs from the declared defaults, for pretrained weights of the default model.
pub(super) fn recipe_values(recipe: Preset) -> Asked {
    let pretrained = InitialWeights {
        file: Some("weights".into()),
        ..InitialWeights::default()
    };
    let mut config = RunConfig::defaults().clone();
    recipe.set(&mut config, &pretrained, false);
    config.to_asked().unlike(&RunConfig::defaults().to_asked())
}

/// Returns the value that the default recipe gives to the flag `--NAME` for a pretrained ResNet18.
pub fn pretrained_default(name: &str) -> Option<String> {
    static VALUES: LazyLock<Texts> = LazyLock::new(|| recipe_values(Preset::Default).texts());
    VALUES.get(name).cloned()
}

/// The long help of `--recipe`, which lists the values of every recipe.
pub(super) static HELP: LazyLock<String> = LazyLock::new(help);

fn help() -> String {
    let flags = |recipe: &Preset| {
        let values = recipe_values(*recipe).entries();
        let flags =
            Vec::from_iter(values.map(|(setting, value)| format!("--{}={value}", setting.name)));
        (*recipe != Preset::Auto).then(|| format!("{recipe} is {}", flags.join(" ")))
    };
    let recipes = Vec::from_iter(Preset::value_variants().iter().filter_map(flags));
    format!(
        "A preset of hyperparameters for a new run [default: default]\n\n\
         Each recipe starts from the defaults of a run with random weights. Other flags override its values. For a \
         pretrained ResNet18, {}. `coordinator check` shows the values for other models and for small images",
        recipes.join("; ")
    )
}

#[cfg(test)]
mod tests;
