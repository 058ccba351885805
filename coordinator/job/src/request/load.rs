//! Loads the settings of a new or a resumed run, with the defaults that follow from its data and its initial weights.

use std::path::{Path, PathBuf};

use coordinator_config::layer_lr::Rates;
use coordinator_config::{Asked, Loaded, Preset, RunConfig, Sources, Weights};
use models::STEPS_TO_NEW_STATISTICS;
use models::bands::{BandNames, Bands, Declarations, IntensityRange};
use models::preprocessing::BitDepth;
use raster::survey::Choice;
use rundir::StoredRun;
use scoring::Objective;
use settings::model::AskedModel;
use settings::preprocessing::Preprocessing;

use crate::exit::Failure;
use crate::request::{corrections, lineage, measurements};
use crate::stored::find;

/// Loads the settings of a new run.
pub(crate) fn new(sources: Sources) -> Result<Loaded, Failure> {
    let mut loaded = with_corrections(sources)?;
    let training = &loaded.config.training;
    let first_epoch = training.first_epoch_with_statistics();
    if training.precise_batch_norm > 0
        && first_epoch.is_some_and(|epoch| training.needs_initial_statistics(epoch, 1))
        && loaded.config.selection.is_none()
    {
        loaded.notes.push(format!(
            "precise BN: starts after {STEPS_TO_NEW_STATISTICS} steps, because the head is fitted to the pretrained statistics"
        ));
    }
    Ok(loaded)
}

fn with_corrections(mut sources: Sources) -> Result<Loaded, Failure> {
    let Some(resolved) = corrections::of_new_run(&sources)? else {
        return with_bands(sources);
    };
    sources.annotations = Some(resolved.corrections.into());
    let mut loaded = with_bands(sources.clone())?;
    loaded.notes.splice(0..0, resolved.notes);
    loaded.warnings.extend(resolved.warnings);
    loaded
        .warnings
        .extend(corrections::other_settings(&sources, &loaded.config)?);
    Ok(loaded)
}

/// Loads the settings with the bands and the intensity range that the training images call for.
fn with_bands(mut sources: Sources) -> Result<Loaded, Failure> {
    let mut asked = sources.merged()?;
    let draft = with_earlier_model(sources.clone(), &asked)?;
    let is_depth_open = matches!(asked.preprocessing.bit_depth, None | Some(BitDepth::Auto))
        || sources.flags.continues_run && sources.flags.preprocessing.bit_depth.is_none();
    // An inherited depth counts as given, unless it is too low. `--recipe notebook` stores 16 bits without the user's asking.
    let inherited = earlier_weights(&asked).and_then(|weights| {
        lineage::preprocessing(&weights, &asked)
            .preprocessing
            .bit_depth
    });
    if let Some(depth) = inherited.filter(|depth| *depth != Preprocessing::TORCHVISION.bit_depth) {
        asked.preprocessing.bit_depth = Some(depth);
        sources.flags.preprocessing.bit_depth = Some(depth);
    }
    let choice = match with_earlier_bands(&sources, &asked) {
        Some(choice) => Some(choice),
        None => measurements::choose(&draft.config, &asked)?,
    };
    let Some(mut choice) = choice else {
        let preprocessing = &draft.config.preprocessing;
        if preprocessing.declarations != Declarations::Auto || !preprocessing.reads_measurements() {
            return Ok(draft);
        }
        // Without a look at the files, a given range is taken to be in their stored values.
        sources.flags.preprocessing.declarations = Some(Declarations::Masks);
        return with_earlier_model(sources, &asked);
    };
    set_reading(&mut sources.flags, &choice);
    if let Some(depth) = choice.bit_depth.filter(|_| is_depth_open) {
        sources.flags.preprocessing.bit_depth = Some(depth);
        choice.notes.push(format!(
            "bit depth: {depth}, which holds the brightest of the training images (--bit-depth sets another)"
        ));
    }
    let mut loaded = with_earlier_model(sources, &asked)?;
    loaded.notes.splice(0..0, choice.notes);
    loaded.warnings.extend(choice.warnings);
    Ok(loaded)
}

/// Sets the `flags` to the reading of files that was chosen.
pub(crate) fn set_reading(flags: &mut Asked, choice: &Choice) {
    let reading = &mut flags.preprocessing;
    reading.bands = Some(choice.bands);
    reading.band_names = Some(choice.band_names);
    reading.intensity_range = Some(choice.intensity_range);
    reading.declarations = Some(choice.declarations);
}

/// Chooses with the bands of the run that trained the initial weights. Returns `None` if the user has `asked` for other
/// bands, or if the images do not have those.
fn with_earlier_bands(sources: &Sources, asked: &Asked) -> Option<Choice> {
    let weights = earlier_weights(asked).filter(|_| asked.preprocessing.bands.is_none())?;
    let mut sources = sources.clone();
    sources.flags.preprocessing.bands =
        Some(weight_files::metadata(&weights, "bands")?.parse().ok()?);
    let choose = |sources| {
        let draft = with_earlier_model(sources, asked).ok()?;
        measurements::choose(&draft.config, asked).ok()?
    };
    let names = weight_files::metadata(&weights, "band_names");
    let by_name = names
        .filter(|_| asked.preprocessing.band_names.is_none())
        .and_then(|names| {
            let mut sources = sources.clone();
            sources.flags.preprocessing.band_names = Some(names.parse().ok()?);
            choose(sources)
        });
    by_name.or_else(|| choose(sources))
}

/// Returns the initial weights that the user has `asked` for, if an earlier run trained them.
fn earlier_weights(asked: &Asked) -> Option<PathBuf> {
    let weights = find::initial_weights(asked.weights()?).ok();
    weights.filter(|weights| lineage::is_of_a_run(weights))
}

/// Sets `flags` to the reading of files that a run has `chosen`, where the `asked` settings leave it open.
/// The command that started a run then also continues it.
pub(crate) fn keep_reading(flags: &mut Asked, asked: &Asked, chosen: &Asked) {
    let (flags, asked, chosen) = (
        &mut flags.preprocessing,
        &asked.preprocessing,
        &chosen.preprocessing,
    );
    if let (Some(Bands::Auto), Some(_)) | (Some(Bands::All(None)), Some(Bands::All(Some(_)))) =
        (asked.bands, chosen.bands)
    {
        flags.bands = chosen.bands;
    }
    if asked.band_names == Some(BandNames::Auto) {
        flags.band_names = chosen.band_names.or(flags.band_names);
    }
    if asked.intensity_range == Some(IntensityRange::Auto) {
        flags.intensity_range = chosen.intensity_range.or(flags.intensity_range);
    }
    if asked.bit_depth == Some(BitDepth::Auto) {
        flags.bit_depth = chosen.bit_depth.or(flags.bit_depth);
    }
    if asked.declarations == Some(Declarations::Auto) {
        flags.declarations = chosen.declarations.or(flags.declarations);
    }
}

/// Loads the settings. If the initial weights are those of an earlier run, that run's model and preprocessing are the defaults.
/// `asked` are the user's own settings.
fn with_earlier_model(mut sources: Sources, asked: &Asked) -> Result<Loaded, Failure> {
    let Some(weights) = earlier_weights(asked) else {
        return load(&sources);
    };
    // `latest` may mean another run by the time the trials of `--recipe auto` have ended.
    sources.flags.pretrained = Some(Weights::Named(weights.clone()));
    if let Some(model) =
        weight_files::metadata(&weights, "model").filter(|_| asked.training.model.is_none())
    {
        sources.flags.training.model = Some(
            model
                .parse()
                .map_err(|reason| Failure::usage(format!("model {reason}, not {model}")))?,
        );
    }
    if asked.layout.task.is_none() {
        let task = weight_files::metadata(&weights, Objective::METADATA_KEY);
        sources.flags.layout.task = task.and_then(|name| Objective::named(&name));
    }
    let inherited = lineage::preprocessing(&weights, asked);
    sources.flags = sources.flags.or(&inherited);
    let mut loaded = load(&sources)?;
    if asked.weights() != Some(&weights) {
        loaded.notes.push(format!("weights: {}", weights.display()));
    }
    loaded
        .notes
        .extend(lineage::notes(&weights, &loaded.config, asked));
    Ok(loaded)
}

/// Loads the settings for a resume. Also returns the original settings, as saved in the run's `file`.
pub(crate) fn resumed(file: PathBuf, settings: Asked) -> Result<(Loaded, RunConfig), Failure> {
    let run_dir = file.with_file_name("");
    let mut now = Sources::new(Some(file.clone()), settings);
    let mut saved = Sources {
        file: Some(file),
        ..Sources::default()
    };
    corrections::check_resume(&now)?;
    let asked = now.merged()?;
    keep_reading(&mut now.flags, &asked, &saved.merged()?);
    if saved.merged()?.has_to_choose() {
        if !asked.has_to_choose() {
            let line = "the run to resume has not chosen its model yet; leave --model out, or start a new run";
            return Err(Failure::usage(line.to_owned()));
        }
        // No model is chosen yet, so the weights of all candidates are still needed.
        saved.shared_weights.clone_from(&now.shared_weights);
        saved.other_caches = now.other_caches;
        return Ok((load(&now)?, RunConfig::load(&saved)?.config));
    }
    let saved = RunConfig::load(&saved)?.config;
    let leaves_model = asked.training.model == Some(AskedModel::Auto);
    if leaves_model {
        // Replace `auto` with the selected model, so that the command that started the run also resumes it.
        now.flags.training.model = Some(saved.training.model.into());
    }
    if leaves_model || asked.pretrained == Some(Weights::Auto) {
        now.flags.pretrained = Some(saved.pretrained.clone().into());
    }
    if saved.recipe == Preset::Auto && asked.layer_lr == Some(Rates::Auto) {
        // The same holds for the learning rate that the recipe has chosen.
        now.flags.layer_lr = Some(saved.layer_lr.clone().into());
    }
    if asked.has_multilayer_head() && has_tried_multilayer(&run_dir) {
        // The recipe may have preferred another head.
        now.flags.training.head = Some(saved.training.head);
    }
    now.shared_weights = None;
    Ok((load(&now)?, saved))
}

/// Returns whether the auto recipe has chosen among heads in this run.
fn has_tried_multilayer(run_dir: &Path) -> bool {
    let decision = StoredRun::read(run_dir)
        .ok()
        .and_then(|run| run.record.decision());
    let mut trials = decision.into_iter().flat_map(|decision| decision.trials);
    trials.any(|result| result.trial.choice.is_multilayer)
}

/// Loads the settings. If `--pretrained` names a run, resolves it to that run's best weights.
pub(crate) fn load(sources: &Sources) -> Result<Loaded, Failure> {
    let mut loaded = RunConfig::load(sources)?;
    let configs = match &mut loaded.config.selection {
        Some(selection) => &mut selection.candidates[..],
        None => std::slice::from_mut(&mut loaded.config),
    };
    for config in configs {
        let Some(name) = &config.pretrained else {
            continue;
        };
        let weights = find::initial_weights(name)?;
        if weights != *name {
            loaded.notes.push(format!("weights: {}", weights.display()));
            config.pretrained = Some(weights);
        }
    }
    Ok(loaded)
}
