//! Resolves the settings of one candidate from what the user has asked for and from the [`Facts`]. It performs no I/O of its
//! own. Each decision becomes a note for the user.

use coordinator_core::schedule::GroupLrs;
use coordinator_core::shard::Grouping;
use coordinator_core::split::DivisionSetting;
use declaration::{Settings, Values};
use models::{ImageSize, Model};
use settings::training::{BatchNorm, Head, Optimizer, Training};

use super::facts::{Facts, InitialWeights};
use super::layer_lr::Rates;
use super::notes::{FEATURE_CACHE, LEARNING_RATES};
use super::run_config::DEFAULT_BATCH;
use super::{
    Asked, Balance, BrokenRule, ConfigError, DataSource, LrSchedule, Precision, Preset, RunConfig,
    batch, key, layer_lr, model_file, recipe, scheduled_phases, small_images, split_size,
};

/// The default image size of the demo set.
const DEMO_SIZE: u32 = 64;
/// The default learning rate of the demo set with random weights.
const DEMO_LR: f64 = 3e-3;

pub(super) struct Resolved {
    pub(super) config: RunConfig,
    pub(super) notes: Vec<String>,
    /// The values that the recipe has supplied.
    pub(super) of_recipe: Asked,
}

/// Resolves the settings of a new run.
pub(super) fn new(asked: &Asked, facts: &Facts) -> Result<Resolved, ConfigError> {
    let (draft, weights) = (RunConfig::with_defaults(asked), &facts.weights);
    let of_head = asked.has_multilayer_head().then_some(Preset::Probe);
    let recipe = asked.recipe.or(of_head).unwrap_or(Preset::Default);
    require_weights(recipe, asked, weights)?;
    let mut notes = Vec::from_iter(model_file::note(draft.training.model, weights));
    notes.extend(weights.notes.iter().cloned());
    let mut of_recipe = values_of(recipe, &draft, weights);
    let fine_tunes = recipe == Preset::Default && weights.are_pretrained();
    if fine_tunes {
        of_recipe =
            small_images::values(asked, &of_recipe, facts.images, &mut notes).or(&of_recipe);
    }
    let is_demo = draft.data == DataSource::Demo;
    let of_demo = if is_demo {
        demo(draft.training.model)
    } else {
        Asked::default()
    };
    let layers = match recipe {
        Preset::Default => [&of_recipe, &of_demo, asked],
        _ => [&of_demo, &of_recipe, asked],
    };
    let mut config = RunConfig::defaults().clone();
    layers.into_iter().for_each(|values| config.apply(values));
    config.recipe = recipe;

    notes.extend(adopt_normalization(&mut config, asked, weights));
    if fine_tunes && !is_demo {
        notes.push(
            "recipe: default (--recipe auto is usually more accurate, and takes longer)".to_owned(),
        );
    }
    follow_flags(&mut config, asked, fine_tunes);
    let mut lr_factor = 1.0;
    match asked.global_batch {
        None if fine_tunes || recipe == Preset::Auto => {
            let gpus = if fine_tunes { facts.gpus } else { 0 };
            lr_factor = batch::adapt(&mut config, facts.images, gpus, &mut notes)
        }
        None if recipe == Preset::Default => batch::fit(&mut config, facts.images, &mut notes),
        _ => {}
    }
    if fine_tunes && asked.training.batch_norm.is_none() {
        suit_batch_norm_to_batch(&mut config, asked);
    }
    let config = complete(config, asked, facts, lr_factor, &mut notes)?;
    let of_recipe = of_recipe.only(|setting| !asked.has(setting));
    Ok(Resolved {
        config,
        notes,
        of_recipe,
    })
}

/// Returns the settings of a stored run, which has them all in `asked`, together with the flags that change some.
pub(super) fn stored(asked: &Asked, facts: &Facts) -> Result<Resolved, ConfigError> {
    let config = RunConfig::with_defaults(asked);
    let mut notes = Vec::from_iter(model_file::note(config.training.model, &facts.weights));
    notes.extend(facts.weights.notes.iter().cloned());
    Ok(Resolved {
        config: complete(config, asked, facts, 1.0, &mut notes)?,
        notes,
        of_recipe: Asked::default(),
    })
}

/// Changes those of the `repeated` settings of a stored run that the user's `own` rule out, as if its recipe had set them.
pub(super) fn yield_to_flags(repeated: &mut Asked, own: &Asked) {
    let (training, optimizer) = (&mut repeated.training, own.training.optimizer);
    // In a recipe, only AdamW has this weight decay, or any.
    if optimizer.is_some_and(|kind| kind != Optimizer::Adamw) && own.training.weight_decay.is_none()
    {
        training
            .weight_decay
            .take_if(|decay| *decay == recipe::WEIGHT_DECAY);
    }
    if own.training.weight_decay == Some(0.0) && optimizer.is_none() {
        training.optimizer.take_if(|kind| *kind == Optimizer::Adamw);
    }
    if own.epochs == Some(1) && own.warmup_epochs.is_none() {
        repeated.warmup_epochs = None;
    }
    small_images::yield_to_flags(repeated, own);
}

/// Returns the values that `recipe` changes for the model, the task and the precision of `draft`.
fn values_of(recipe: Preset, draft: &RunConfig, weights: &InitialWeights) -> Asked {
    let mut plain = RunConfig::defaults().clone();
    plain.training.model = draft.training.model;
    plain.layout.task = draft.layout.task;
    plain.precision = draft.precision;
    let mut config = plain.clone();
    recipe.set(&mut config, weights, recipe::freezes_backbone(draft));
    config.to_asked().unlike(&plain.to_asked())
}

/// The defaults for the demo set, with which it exceeds 98 % accuracy within 20 seconds on two CPUs.
fn demo(model: Model) -> Asked {
    let mut demo = Asked {
        global_batch: Some(batch::SMALLEST),
        epochs: Some(5),
        lr_schedule: Some(LrSchedule::Cosine),
        ..Asked::default()
    };
    let side = DEMO_SIZE.next_multiple_of(model.patch_size().unwrap_or(1));
    demo.preprocessing.image_size = Some(ImageSize::from(side));
    demo
}

/// Takes over the normalization that the `weights` state. Returns notes on that, and on their image size if the run has another
/// one by default.
fn adopt_normalization(
    config: &mut RunConfig,
    asked: &Asked,
    weights: &InitialWeights,
) -> Vec<String> {
    let size = config.preprocessing.image_size;
    let (own, asked) = (&mut config.preprocessing, &asked.preprocessing);
    let mut changed = Vec::new();
    for (key, own, asked, stated) in [
        (key::MEAN, &mut own.mean, asked.mean, weights.mean),
        (key::STD, &mut own.std, asked.std, weights.std),
    ] {
        if let Some(stated) = stated.filter(|stated| asked.is_none() && stated != own) {
            changed.push(format!("--{key} {stated}"));
            *own = stated;
        }
    }
    let normalization = (!changed.is_empty())
        .then(|| format!("normalization: {}, as the weights state", changed.join(" ")));
    let other_size = weights
        .image_size
        .filter(|stated| asked.image_size.is_none() && *stated != u64::from(size.side()));
    let other_size = other_size.map(|stated| {
        format!("image size: {size}, whereas the weights were trained at {stated} (--image-size {stated} keeps that)")
    });
    normalization.into_iter().chain(other_size).collect()
}

/// Refuses a recipe that would freeze layers with random weights.
fn require_weights(
    recipe: Preset,
    asked: &Asked,
    weights: &InitialWeights,
) -> Result<(), ConfigError> {
    if recipe.needs_pretrained() && !weights.are_pretrained() && asked.training.freeze.is_none() {
        let sentence = format!(
            "recipe {recipe} needs pretrained weights, as it freezes the first layers: give --pretrained, or another --recipe"
        );
        return Err(BrokenRule::new(&[key::RECIPE, key::PRETRAINED], sentence).into());
    }
    Ok(())
}

/// Changes the values of a recipe that the `asked` ones rule out. docs/reference/recipes.md lists these dependencies.
/// `fine_tunes` says whether they are those of the default recipe for pretrained weights.
fn follow_flags(config: &mut RunConfig, asked: &Asked, fine_tunes: bool) {
    let (training, own) = (&mut config.training, &asked.training);
    // AdamW and its weight decay go together. As an L2 penalty the value would be far too large, and AdamW
    // requires a weight decay above 0.
    if own.weight_decay.is_none() && training.optimizer != Optimizer::Adamw {
        training.weight_decay = 0.0;
    }
    if own.optimizer.is_none() && training.weight_decay == 0.0 {
        training.optimizer = Optimizer::Adam;
    }
    if own.batch_norm.is_none() && training.batch_norm == BatchNorm::Ghost {
        config.training.batch_norm = instead_of_ghost(config);
    }
    // A warmup would take the whole run.
    if asked.warmup_epochs.is_none()
        && config.epochs == 1
        && (fine_tunes || config.recipe == Preset::Auto)
    {
        config.warmup_epochs = 0;
    }
    if fine_tunes && asked.epochs.is_none() {
        // The last phase that the user schedules gets as many epochs as follow the recipe's own warmup.
        let own = std::mem::replace(&mut config.epochs, u32::MAX);
        let last = scheduled_phases(config)
            .into_iter()
            .map(|(_, first)| first)
            .max();
        config.epochs = own.max(last.unwrap_or(0).saturating_add(2));
    }
}

/// Returns the BatchNorm mode of a recipe that prefers ghost BatchNorm, which other settings may rule out.
fn instead_of_ghost(config: &RunConfig) -> BatchNorm {
    let splits_groups = (config.micro_batch)
        .is_some_and(|size| !(size.get() as usize).is_multiple_of(Grouping::GHOST.size()));
    let lacks_variance =
        (config.training.model).lacks_variance_at(config.preprocessing.input_shape());
    match config.recipe {
        // The other recipes refuse such settings.
        Preset::Default if lacks_variance => BatchNorm::Frozen,
        Preset::Default if splits_groups => BatchNorm::PerRank,
        Preset::Auto if splits_groups || lacks_variance => BatchNorm::Frozen,
        // Load balancing divides a batch at any sample.
        _ if config.balance == Balance::Auto => BatchNorm::Sync,
        _ => BatchNorm::Ghost,
    }
}

/// Replaces ghost BatchNorm if one of its groups may not fit into memory, or if some workers would get none.
fn suit_batch_norm_to_batch(config: &mut RunConfig, asked: &Asked) {
    let (batch, mode) = (config.global_batch, &mut config.training.batch_norm);
    // A default batch exceeds that size only if several GPUs share it.
    let at_once = asked.global_batch.unwrap_or(batch.min(DEFAULT_BATCH));
    let is_large =
        at_once.saturating_mul(config.preprocessing.image_size.area()) > batch::MOST_PIXELS;
    let idles = !asked.is_of_sweep && config.workers > Grouping::GHOST.count(batch);
    if *mode == BatchNorm::Ghost && (is_large || idles) {
        *mode = match is_large || config.micro_batch.is_some() {
            true => BatchNorm::PerRank,
            false => BatchNorm::Sync,
        };
    }
}

/// Settles the values that were `asked` for in an open form, such as `--lr 1e-4`, and those that no run stores.
fn complete(
    mut config: RunConfig,
    asked: &Asked,
    facts: &Facts,
    lr_factor: f64,
    notes: &mut Vec<String>,
) -> Result<RunConfig, ConfigError> {
    config.pretrained.clone_from(&facts.weights.file);
    config.auto_weights = facts.weights.auto;
    let training = &mut config.training;
    if !training.model.has_batch_norm() {
        // All modes are equivalent then, and `frozen` restricts neither micro-batches nor --balance.
        training.batch_norm = BatchNorm::Frozen;
    }
    if config.lr_finder && training.head == Head::Probe {
        // The range test is a single epoch, which `--head probe` would spend on the linear probe.
        training.head = Head::Fitted;
    }
    if training.head == Head::Multilayer && config.precision == Precision::Auto {
        config.precision = Precision::Fp32;
    }
    notes.extend(feature_cache(&config.training));
    config.layer_lr = learning_rates(&config, asked, &facts.weights, lr_factor, notes)?;
    if config.recipe == Preset::Auto && asked.validation_fraction.is_none() {
        config.validation_fraction = split_size::of_auto(&config, facts.images);
    }
    config.max_workers = asked.max_workers.unwrap_or(config.workers);
    config.run_dir_asked = asked.run_dir.is_some();
    config.metrics_listen_asked = asked.metrics_listen.is_some();
    let is_asked = |setting: &DivisionSetting| asked.text(setting.name()).is_some();
    config.division_set = DivisionSetting::ALL.into_iter().filter(is_asked).collect();
    notes.extend(batch::uneven_groups(&config));
    Ok(config)
}

fn feature_cache(training: &Training) -> Option<String> {
    let groups = match &training.model.groups()[..training.frozen_stages(1)] {
        [] => return None,
        [only] => only.to_owned(),
        [first, .., last] => format!("{first} to {last}"),
    };
    Some(format!(
        "{FEATURE_CACHE}the outputs of {groups} are computed once, except for augmented images or on several GPUs"
    ))
}

/// Returns the rate of each parameter group. The default for pretrained weights is multiplied by `factor`.
fn learning_rates(
    config: &RunConfig,
    asked: &Asked,
    weights: &InitialWeights,
    factor: f64,
    notes: &mut Vec<String>,
) -> Result<GroupLrs, ConfigError> {
    let (training, rates) = (
        &config.training,
        asked.layer_lr.as_ref().unwrap_or(&Rates::Auto),
    );
    if matches!(training.head, Head::Fitted | Head::Soft) && config.pretrained.is_none() {
        notes.push("head: random, as there are no pretrained weights to fit it to".to_owned());
    }
    let (pretrained, said) = pretrained_rates(config, asked, weights);
    let only_probes = training.head.is_probe() && config.epochs == 1;
    if weights.are_pretrained() && *rates == Rates::Auto && !only_probes {
        let scaled = (factor > 1.0).then(|| format!("; times {factor} for the larger batch"));
        notes.push(format!(
            "{LEARNING_RATES}{said}{}",
            scaled.unwrap_or_default()
        ));
    }
    if training.optimizer == Optimizer::Sgd && *rates == Rates::Auto {
        notes.push(String::from(
            "--lr: the default ones suit adam; sgd needs larger ones, such as --lr 1e-2",
        ));
    }
    let base = match (weights.are_pretrained(), &config.data) {
        (true, _) => pretrained.map(|lr| layer_lr::rounded(lr * factor)),
        (false, DataSource::Demo) => GroupLrs::uniform(training.model.groups(), DEMO_LR),
        (false, DataSource::Directory(_)) => layer_lr::SCRATCH.of(training.model),
    };
    let lrs = rates.of(training.model, base);
    lrs.map_err(|reason| BrokenRule::new(&[key::LAYER_LR], format!("--lr {reason}")).into())
}

/// Returns the default rates for pretrained weights, and describes them.
fn pretrained_rates(
    config: &RunConfig,
    asked: &Asked,
    weights: &InitialWeights,
) -> (GroupLrs, String) {
    let model = config.training.model;
    let uniform = |lr| GroupLrs::uniform(model.groups(), lr);
    let (preset, said) = match config.training.head {
        _ if config.recipe == Preset::Default => {
            let factor = small_images::lr_factor(config, asked);
            let rates =
                recipe::default_rates(config, weights).map(|lr| layer_lr::rounded(lr * factor));
            let said = format!(
                "{:e} in the first layers to {:e} in the last",
                rates[0],
                rates.values().last().unwrap_or(0.0)
            );
            return (rates, said);
        }
        _ if config.recipe == Preset::Auto => {
            let lr = recipe::all_layers_lr(config);
            return (uniform(lr), format!("at most {lr:e}"));
        }
        Head::Probe | Head::Multilayer => {
            let lr = model.fine_tuning().lr;
            return (
                uniform(lr),
                format!("at most {lr:e} from epoch 2 on; epoch 1 is a linear probe"),
            );
        }
        Head::Random => (
            layer_lr::NOTEBOOK,
            "1e-5 in the first layers to 1e-3 in the last, as the weights are pretrained",
        ),
        Head::Fitted => (
            layer_lr::FITTED,
            "3e-4 in all layers, as the head is fitted before the first step",
        ),
        Head::Soft => (
            layer_lr::SOFT,
            "at most 1.5e-4, as the head is fitted before the first step",
        ),
    };
    (preset.of(model), said.to_owned())
}
