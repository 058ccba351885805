//! `--recipe auto`: what the user's settings leave open to the search, and the settings that its choice stands for.
//! The values that the recipe does not search are in `recipe`.

use coordinator_core::scaling::{Exchange, ExchangeConstraints};
use coordinator_core::search::{
    Augmentations, Choice, Constraints, Effort, FineTuning, LARGE_DATA, MAX_EPOCHS, Multilayer,
    PAPER_RECIPES, PaperRecipe,
};
use declaration::Settings;
use models::Model;
use settings::augment::{Augment, FlipChance};
use settings::model::AskedModel;
use settings::preprocessing::Resize;
use settings::training::{BatchNorm, GradientCompression, Head, Optimizer};

use super::facts::{Facts, Images, InitialWeights};
use super::layer_lr::Rates;
use super::selection::{RECIPE_AUTO, load_candidates, refuse_without_model};
use super::sources::{Origin, Origins};
use super::{
    Asked, BrokenRule, ConfigError, DataParallel, Device, Loaded, Preset, RunConfig, Weights, key,
    recipe,
};

fn has_model(asked: &Asked) -> bool {
    !matches!(asked.training.model, None | Some(AskedModel::Auto))
}

fn has_rates(asked: &Asked) -> bool {
    !matches!(asked.layer_lr, None | Some(Rates::Auto))
}

fn is_open_flip(chance: Option<FlipChance>) -> bool {
    matches!(chance, None | Some(FlipChance::Auto))
}

/// Whether the settings ask for `--recipe auto`, and leave it something to choose. A stored `config.toml` has all that it
/// chooses, so repeating it runs no trials. Nor does a student, because they would score its pseudo-labels.
pub(super) fn is_open(asked: &Asked) -> bool {
    let training = &asked.training;
    // A flip that the search has chosen is stored as `auto`, so that it spares mirrored classes.
    let has_flips = training.hflip.is_some() && training.vflip.is_some();
    let has_work = asked.preprocessing.image_size.is_some()
        && training.freeze.is_some()
        && asked.epochs.is_some();
    asked.recipe == Some(Preset::Auto)
        && asked.teacher.is_none()
        && !(has_model(asked) && has_rates(asked) && has_flips && has_work)
}

/// Returns what `--recipe auto` has to choose for the network of remote workers, if the `asked` settings leave it no trials
/// to run. `config` is what they resolve to.
pub(super) fn open_exchange(asked: &Asked, config: &RunConfig) -> Option<ExchangeConstraints> {
    let constraints = exchange_constraints(asked, config);
    let is_fixed = constraints.compresses.is_some() && constraints.stays_on_one_machine.is_some();
    let may_span_machines = config.no_spawn && config.max_workers > 1;
    let has_no_trials = config.recipe == Preset::Auto && !is_open(asked) && !config.lr_finder;
    (has_no_trials && may_span_machines && !is_fixed).then_some(constraints)
}

fn exchange_constraints(asked: &Asked, config: &RunConfig) -> ExchangeConstraints {
    let exchange = config.exchange();
    ExchangeConstraints {
        compresses: (asked.training.gradient_compression).map(|_| exchange.compresses),
        stays_on_one_machine: asked.data_parallel.map(|_| exchange.stays_on_one_machine),
        may_double_batch: false,
    }
}

/// Returns the values in which `exchange` departs from the defaults.
fn exchange_values(exchange: Exchange) -> Asked {
    let mut values = Asked {
        data_parallel: exchange
            .stays_on_one_machine
            .then_some(DataParallel::OneMachine),
        ..Asked::default()
    };
    values.training.gradient_compression = exchange.compresses.then_some(GradientCompression::Bf16);
    values
}

impl RunConfig {
    /// Sets how gradients are exchanged, which settles [`Self::open_exchange`].
    pub fn set_exchange(&mut self, exchange: Exchange) {
        self.apply(&exchange_values(exchange));
        self.open_exchange = None;
    }

    /// Returns the saved settings without those that are still to be chosen, so that a resume chooses them too.
    pub(super) fn settled(&self) -> Asked {
        let mut settled = self.saved();
        if let Some(open) = self.open_exchange {
            (settled.training.gradient_compression).take_if(|_| open.compresses.is_none());
            (settled.data_parallel).take_if(|_| open.stays_on_one_machine.is_none());
        }
        settled
    }
}

/// Resolves the settings that would fine-tune each backbone. `load` resolves and validates them for one model. The weights
/// of `facts` are those that the user has named.
pub(super) fn load(
    mut asked: Asked,
    facts: &Facts,
    load: impl Fn(Asked) -> Result<Loaded, ConfigError>,
) -> Result<Loaded, ConfigError> {
    let refuse = |key, why: &str| {
        let sentence = format!("recipe auto {why}, or name another recipe");
        Err(BrokenRule::new(&[key::RECIPE, key], sentence).into())
    };
    if asked.lr_finder == Some(true) {
        let why = "finds its own learning rate: leave out lr-finder";
        return refuse(key::LR_FINDER, why);
    }
    if asked.pretrained == Some(Weights::Random) {
        let why = "needs pretrained weights: leave out pretrained none";
        return refuse(key::PRETRAINED, why);
    }
    let effort = Effort::from(*asked.effort.get_or_insert(super::Effort::Normal));
    let models = match asked.model() {
        Some(model) => vec![model],
        None => refuse_without_model(&asked, RECIPE_AUTO)
            .map(|()| backbones(&asked, effort, facts.images))?,
    };
    // The multilayer head is one candidate among others, which get the recipe's heads.
    let asks_for_multilayer = asked.has_multilayer_head();
    if asks_for_multilayer {
        load(as_probe(&asked, models[0]))?;
        asked.training.head = None;
    }
    let longest = |mut asked: Asked| {
        asked.epochs.get_or_insert(MAX_EPOCHS);
        let schedule = asked.training.image_size_schedule.as_ref();
        if schedule.is_none_or(|schedule| schedule.last.is_none()) {
            (asked.preprocessing.image_size).get_or_insert(effort.max_image_size().into());
        }
        asked.preprocessing.image_size.get_or_insert(224.into());
        load(asked)
    };
    let mut loaded = load_candidates(asked.clone(), &models, RECIPE_AUTO, longest)?;
    let mut probe = as_probe(&asked, loaded.config.training.model);
    let suits_probe = load(probe.clone()).is_ok() && suit_probe(&facts.weights);
    let mut constraints = constraints(&asked, &loaded.config, effort, suits_probe);
    // A limit rules out a multilayer head, because it is checked before the trials for the size of an ordinary one.
    let is_allowed = probe.training.head.replace(Head::Multilayer).is_none() && !asked.has_limits();
    if asks_for_multilayer {
        constraints.multilayer = Multilayer::Always;
    } else if is_allowed && constraints.may_probe && load(probe).is_ok() {
        constraints.multilayer = Multilayer::IfCheap;
    }
    if let Some(selection) = &mut loaded.config.selection {
        selection.constraints = Some(constraints);
        if asks_for_multilayer {
            selection.asked.training.head = Some(Head::Multilayer);
        }
    }
    Ok(loaded)
}

fn suit_probe(weights: &InitialWeights) -> bool {
    !weights.is_untrained && weights.untrained_groups.is_empty()
}

/// Returns the settings of a linear probe on `model`. Apart from the model, the `asked` values take precedence.
fn as_probe(asked: &Asked, model: Model) -> Asked {
    let mut probe = asked.clone();
    probe.training.model = Some(model.into());
    probe.training.freeze.get_or_insert(recipe::stages(model));
    probe
}

/// Returns the backbones that the search may choose from, in order of preference.
fn backbones(asked: &Asked, effort: Effort, images: &Images) -> Vec<Model> {
    let probed = match effort {
        Effort::Thorough => Model::BACKBONES,
        Effort::Quick | Effort::Normal => &Model::BACKBONES[..Model::SMALL_BACKBONES],
    };
    let mut models = [probed, &[Model::RESNET18]].concat();
    if may_grow(asked, images) {
        let large = PAPER_RECIPES
            .iter()
            .filter_map(|recipe| Model::named(recipe.model));
        models.extend(large.filter(|model| !probed.contains(model)));
    }
    models
}

/// Returns whether the search could choose a large backbone, whose weights it needs before the workers have told their
/// devices. A job with a limit on its model goes without, because one backbone above the limit makes it train a student.
fn may_grow(asked: &Asked, images: &Images) -> bool {
    let may_have_gpus = || match asked.device {
        None | Some(Device::Auto) => {
            asked.no_spawn == Some(true) || !processes::gpus::detect().is_empty()
        }
        Some(device) => device == Device::Cuda,
    };
    !asked.has_limits() && images.are_at_least(LARGE_DATA) && may_have_gpus()
}

/// Returns what `asked` leaves open. `config` would fine-tune the first backbone, and `suits_probe` says whether the
/// settings and the weights are valid for a linear probe too.
fn constraints(
    asked: &Asked,
    config: &RunConfig,
    effort: Effort,
    suits_probe: bool,
) -> Constraints {
    let (training, own) = (&config.training, &asked.training);
    let only_probes = recipe::freezes_backbone(config);
    let may_probe =
        suits_probe && own.freeze.is_none() && matches!(own.head, None | Some(Head::Probe));
    let is_enough = |epochs: &u32| {
        asked.warmup_epochs.is_none_or(|warmup| *epochs > warmup)
            && *epochs >= training.unfreeze_epoch
            && training.image_size_schedule.smaller(*epochs).is_none()
    };
    let exchange = exchange_constraints(asked, config);
    let has_size =
        asked.preprocessing.image_size.is_some() || training.image_size_schedule.last.is_some();
    let has_crops =
        own.augment.is_some() || own.crop_scale.is_some() || own.affine_degrees.is_some();
    Constraints {
        chooses_only_model: false,
        effort,
        image_size: has_size.then_some(config.preprocessing.image_size),
        tunes_resize: asked.preprocessing.resize.is_none() && config.preprocessing.jpeg_draft == 0,
        epochs: asked.epochs,
        min_epochs: (1..config.epochs).find(is_enough).unwrap_or(config.epochs),
        may_probe: may_probe || only_probes,
        may_fine_tune: !only_probes,
        multilayer: Multilayer::Never,
        candidates: config.candidates,
        // `--ensemble` is not among the stored settings, so `JobRequest::run_spec` sets this.
        wants_ensemble: false,
        tunes_model: !has_model(asked),
        tunes_lr: !has_rates(asked),
        tunes_head: own.head.is_none(),
        tunes_batch: asked.global_batch.is_none() && training.batch_norm != BatchNorm::Sync,
        compresses: exchange.compresses,
        stays_on_one_machine: exchange.stays_on_one_machine,
        tunes_crops: !has_crops && training.augment >= Augment::Standard,
        tunes: Augmentations {
            hflip: is_open_flip(own.hflip) && training.augment >= Augment::Flip,
            vflip: is_open_flip(own.vflip) && training.augment >= Augment::Flip,
            affine: own.affine_degrees.is_none()
                && training.augment >= Augment::Standard
                && training.affine_degrees > 0.0,
        },
    }
}

/// Adds the settings that `choice` stands for, except those that the user set. Only `--head multilayer` yields, as
/// it asks for a comparison.
pub(super) fn apply(choice: &Choice, asked: &mut Asked, origins: &mut Origins) {
    let model = Model::named(&choice.model).unwrap_or_default();
    asked
        .training
        .head
        .take_if(|head| *head == Head::Multilayer && !choice.is_multilayer);
    asked
        .training
        .model
        .take_if(|model| *model == AskedModel::Auto);
    let mut chosen = Asked::default();
    if let Some(tuning) = choice.fine_tuning {
        asked.layer_lr.take_if(|rates| *rates == Rates::Auto);
        asked
            .training
            .hflip
            .take_if(|chance| *chance == FlipChance::Auto);
        asked
            .training
            .vflip
            .take_if(|chance| *chance == FlipChance::Auto);
        chosen = fine_tuning(
            tuning,
            PaperRecipe::of(&choice.model).filter(|_| tuning.follows_paper),
            asked,
        );
    } else {
        chosen.training.freeze = Some(recipe::stages(model));
        chosen.training.head = choice.is_multilayer.then_some(Head::Multilayer);
    }
    chosen.training.model = Some(model.into());
    chosen.preprocessing.image_size = Some(choice.image_size);
    chosen.preprocessing.resize = choice.is_letterboxed.then_some(Resize::Letterbox);
    for (setting, _) in chosen.entries().filter(|(setting, _)| !asked.has(setting)) {
        origins.add(setting.name, Origin::Recipe(Preset::Auto));
    }
    *asked = std::mem::take(asked).or(&chosen);
}

/// Returns the values of `tuning`. The recipe's own values have crops and affine transforms, so only their absence needs one.
fn fine_tuning(tuning: FineTuning, paper: Option<PaperRecipe>, asked: &Asked) -> Asked {
    // The weights settle only in the last fifth of the cosine schedule. But a user who sets up early
    // stopping, or asks for a probe as the first epoch, wants all epochs to be compared.
    let compares_all = asked.training.head == Some(Head::Probe)
        || asked.patience.is_some()
        || asked.min_delta.is_some();
    let mut values = Asked {
        epochs: Some(tuning.epochs),
        layer_lr: Some(Rates::Uniform(tuning.lr)),
        global_batch: tuning.batch_size,
        early_stopping_start: (!compares_all).then_some(tuning.epochs - tuning.epochs / 5),
        layer_decay: paper.map(|paper| paper.layer_decay),
        ..exchange_values(tuning.exchange)
    };
    let (training, augmentations) = (&mut values.training, tuning.augmentations);
    let chance = |flips| {
        if flips {
            FlipChance::Auto
        } else {
            FlipChance::NEVER
        }
    };
    training.hflip = Some(chance(augmentations.hflip));
    training.vflip = Some(chance(augmentations.vflip));
    training.affine_degrees = (!augmentations.affine).then_some(0.0);
    training.augment = tuning.has_whole_images.then_some(Augment::Flip);
    training.head = tuning.has_random_head.then_some(Head::Random);
    training.drop_path = paper.map(|paper| paper.drop_path);
    // With another optimizer, the recipe has no weight decay.
    let has_adamw = matches!(asked.training.optimizer, None | Some(Optimizer::Adamw));
    training.weight_decay = paper.filter(|_| has_adamw).map(|paper| paper.weight_decay);
    values
}

#[cfg(test)]
mod tests;
