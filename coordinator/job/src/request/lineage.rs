//! What a new run takes over from the run that trained its initial weights: the model, and the sets of the images.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use coordinator_config::{Asked, RunConfig, Settings};
use coordinator_core::event::{Checksum, ListedFile};
use coordinator_core::split::{Set, Usage, UsedImages};
use dataset::manifest::Manifest;
use input::file_name::to_path;
use models::Readout;
use report::assessment::objective;
use report::duplicates::checksum_for;
use rundir::{BEST_WEIGHTS, CONFIG, DELIVERED, Lineage, StoredRun};
use settings::preprocessing::Preprocessing;
use weight_files::metadata;

use crate::stored::find;
use crate::stored::identity::{find_reviewed, reviewed};

/// The number of an earlier run's images that are looked for in the data of the next.
const SAMPLED_IMAGES: usize = 32;

/// Returns the images of all runs that have trained the initial weights of `config`.
pub fn of(config: &RunConfig) -> Lineage {
    trace(config, replaces_head(config))
}

/// Like [`of`], for a study whose first candidate is `config`. All share one split, and another may keep the earlier head.
pub(crate) fn of_study(config: &RunConfig) -> Lineage {
    trace(config, false)
}

fn trace(config: &RunConfig, replaces_head: bool) -> Lineage {
    let mut lineage = images_behind(pretrained(config), replaces_head);
    lineage.parent = pretrained(config).and_then(run_of).as_ref().map(reviewed);
    lineage
}

/// Returns the images of all runs that have led to the file `weights`, for the metadata of its export.
pub fn of_weights(weights: &Path) -> Lineage {
    images_behind(Some(weights), false)
}

fn images_behind(weights: Option<&Path>, replaces_head: bool) -> Lineage {
    let mut weights = weights.map(Path::to_owned);
    let (mut lineage, mut visited) = (Lineage::default(), BTreeSet::new());
    while let Some(file) = weights.take().and_then(|file| file.canonicalize().ok()) {
        if !is_of_a_run(&file) || visited.contains(&file) {
            break;
        }
        visited.insert(file.clone());
        let classes = weight_files::class_names(&file).unwrap_or_default();
        let Some(run) = add_run(&mut lineage, &file, replaces_head) else {
            metadata(&file, Lineage::METADATA_KEY).and_then(|text| lineage.add_fingerprints(&text));
            lineage.untraced_classes.extend(classes);
            break;
        };
        if let Ok(Some(earlier)) = run.lineage() {
            earlier
                .files()
                .for_each(|(file, usage)| lineage.add(file, usage));
            lineage.untraced_classes.extend(earlier.untraced_classes);
        } else {
            // Older versions recorded only the path of their initial weights.
            weights = initial_weights(&run);
            let is_gone = |file: &Path| file.ends_with(BEST_WEIGHTS) && !file.exists();
            if weights.as_deref().is_some_and(is_gone) {
                lineage.untraced_classes.extend(classes);
            }
        }
    }
    lineage
}

fn pretrained(config: &RunConfig) -> Option<&Path> {
    let selection = config.selection.as_ref();
    let first = selection.and_then(|selection| selection.candidates.first());
    first.unwrap_or(config).pretrained.as_deref()
}

/// Returns whether `config` starts from a run of the same task, with which it can be compared.
pub(crate) fn continues_a_run(config: &RunConfig) -> bool {
    let earlier = pretrained(config).and_then(run_of);
    earlier.is_some_and(|run| objective(&run) == config.layout.objective())
}

/// Returns the `config.toml` of the run that `--pretrained` names, unless the `asked` or the `varied` settings choose
/// another way to train. A student's settings need its teacher, so they are not continued.
pub(crate) fn settings_to_continue(asked: &Asked, varied: &Asked) -> Option<PathBuf> {
    let name = asked
        .weights()
        .filter(|name| varied.pretrained.is_none() && !name.is_file())?;
    let all = asked.clone().or(varied);
    let has_model =
        all.recipe.is_some() || all.training.model.is_some() || all.training.head.is_some();
    let is_derived = |settings: &Asked| settings.teacher.is_some() || settings.has_limits();
    let is_resumed = all
        .run_dir
        .as_ref()
        .is_some_and(|run| run.join(CONFIG).exists());
    if has_model
        || is_derived(&all)
        || is_resumed
        || all.corrections.is_some()
        || all.lr_finder.is_some()
    {
        return None;
    }
    let run = run_of(&find::initial_weights(name).ok()?)?;
    let earlier = Asked::of_run(&run.settings).ok()?;
    // A setting of the optimizer's steps asks to fine-tune a linear probe.
    let fine_tunes = all.epochs.is_some() || all.entries().any(|(setting, _)| setting.is_of_steps);
    let is_other = all.layout.task.is_some_and(|task| task != objective(&run))
        || earlier.probes_first() && fine_tunes;
    (!(is_other || is_derived(&earlier) || earlier.has_to_choose())).then(|| run.path.join(CONFIG))
}

/// Returns whether the data that is `asked` for is that of the run with this `config` file, perhaps with more images or in
/// another place.
pub(crate) fn continues_data(config: &Path, asked: &Asked) -> bool {
    let Some(data) = &asked.data else {
        return true;
    };
    let has_images = || {
        let (data, run) = (data.path()?, StoredRun::read(config.parent()?).ok()?);
        let earlier = Asked::of_run(&run.settings).ok()?.data?;
        let place = |path: &Path| path.canonicalize().unwrap_or(path.to_owned());
        let folder = if data.is_file() { data.parent()? } else { data };
        let is_there = |file: &ListedFile| {
            let found = folder.join(to_path(&file.path)).metadata();
            found.is_ok_and(|found| found.len() == file.size)
        };
        let files = run.files().ok()?;
        let mut sample = files.iter().step_by(files.len() / SAMPLED_IMAGES + 1);
        Some(earlier.path().map(place) == Some(place(data)) || sample.any(is_there))
    };
    has_images().unwrap_or(false)
}

/// Returns whether a run with this `config` fits a new head, so that the images of the earlier head do not matter.
fn replaces_head(config: &RunConfig) -> bool {
    config.selection.is_none() && config.training.head.is_probe()
}

/// Returns the run that `run` has started from, if that still exists.
pub(crate) fn continued_run(run: &StoredRun) -> Option<StoredRun> {
    let weights = initial_weights(run);
    match run
        .lineage()
        .ok()
        .flatten()
        .and_then(|lineage| lineage.parent)
    {
        Some(parent) => find_reviewed(&parent, weights.as_deref().and_then(Path::parent)),
        None => run_of(&weights?),
    }
}

/// Returns the run whose model, or the first member of whose ensemble, is the file `weights`.
fn run_of(weights: &Path) -> Option<StoredRun> {
    let folder = weights
        .parent()
        .filter(|_| weights.ends_with(BEST_WEIGHTS))?;
    let student = folder.parent().filter(|_| folder.ends_with(DELIVERED));
    student
        .into_iter()
        .chain([folder])
        .find_map(|run| StoredRun::read(run).ok())
}

/// Returns whether a run has written the file `weights`, wherever that is now.
pub fn is_of_a_run(weights: &Path) -> bool {
    metadata(weights, "validation_loss").is_some()
}

/// Adds the images of the run whose best weights are `weights`, and returns that run. Returns `None` if the file
/// is not in a run directory that lists its images.
fn add_run(lineage: &mut Lineage, weights: &Path, replaces_head: bool) -> Option<StoredRun> {
    if !weights.ends_with(BEST_WEIGHTS) {
        return None;
    }
    let run = StoredRun::read(weights.parent()?).ok()?;
    let split = run.split().ok()??;
    let files = run.files().ok().filter(|files| !files.is_empty())?;
    let (is_refitted, is_probe) = (run.is_refitted(), is_linear_probe(&run));
    for (file, set) in split.listed(&files) {
        let has_trained = is_refitted && !replaces_head && set == Set::Validation;
        let set = if has_trained { Set::Train } else { set };
        let is_head_only = is_probe && set == Set::Train;
        lineage.add(file.clone(), Usage { set, is_head_only });
    }
    Some(run)
}

/// Returns whether the best weights of `run` are a linear probe, whose backbone is that of its initial weights.
fn is_linear_probe(run: &StoredRun) -> bool {
    Asked::of_run(&run.settings).is_ok_and(|settings| settings.probes_first())
        && run.record.best_epoch() == Some(1)
}

/// Returns the path of the initial weights of `run`. A relative path may have been written in another working
/// directory, so the folders above the run are tried first.
fn initial_weights(run: &StoredRun) -> Option<PathBuf> {
    let settings = Asked::of_run(&run.settings).ok()?;
    let path = settings.weights()?;
    let mut candidates = run.path.ancestors().skip(1).map(|folder| folder.join(path));
    let found = candidates.find(|file| file.is_file());
    Some(found.unwrap_or_else(|| path.to_owned()))
}

/// Reads the checksums that tell whether the images of `manifest` are among `images`, for a command without workers.
pub fn checksums(images: &UsedImages, manifest: &Manifest) -> Vec<Option<Checksum>> {
    let files = Vec::from_iter(manifest.files.iter().zip(0..));
    dataset::storage::read_each(&files, |(file, sample)| {
        checksum_for(images, file.size, || manifest.read(*sample).ok())
    })
}

/// Returns how the run that trained `weights` has read its images, as far as the user has `asked` for nothing else. The
/// normalization follows the weights anyway.
fn reading(weights: &Path, asked: &Asked) -> Asked {
    let stated = |(name, _): (String, String)| {
        Some((name.clone(), metadata(weights, &name.replace('-', "_"))?))
    };
    let stated = Preprocessing::defaults()
        .texts()
        .into_iter()
        .filter_map(stated);
    let mut earlier = Asked::from_valid_texts(&stated.collect());
    let reading = &mut earlier.preprocessing;
    (reading.mean, reading.std) = (None, None);
    if asked.preprocessing.image_size.is_some() || asked.training.image_size_schedule.is_some() {
        (reading.image_size, reading.jpeg_draft) = (None, None);
    }
    earlier.only(|setting| !asked.has(setting))
}

/// Returns what a new run inherits of that. The bands and their range depend on the new images too.
pub(crate) fn preprocessing(weights: &Path, asked: &Asked) -> Asked {
    let mut inherited = reading(weights, asked);
    let own = &mut inherited.preprocessing;
    (own.bands, own.band_names) = (None, None);
    (own.intensity_range, own.declarations) = (None, None);
    inherited
}

/// Returns notes on what `config` takes from the run that trained `weights`, and on what it does not.
pub(crate) fn notes(weights: &Path, config: &RunConfig, asked: &Asked) -> Vec<String> {
    let flags = |values: &Asked| {
        let flags = values
            .entries()
            .map(|(setting, value)| format!("--{} {value}", setting.name));
        Vec::from_iter(flags).join(" ")
    };
    let mut notes = Vec::new();
    let kept = preprocessing(weights, asked).unlike(&RunConfig::defaults().to_asked());
    if !kept.is_empty() {
        notes.push(format!("weights: keeps the earlier run's {}", flags(&kept)));
    }
    let now = config.saved();
    let earlier = reading(weights, asked).unlike(&now);
    if !earlier.is_empty() {
        notes.push(format!(
            "weights: the earlier run read its images differently, and this one uses {}; to keep its settings, add {}",
            flags(&now.only(|setting| earlier.has(setting))),
            flags(&earlier)
        ));
    }
    if Readout::from_metadata(|key| metadata(weights, key)) == Readout::Multilayer {
        notes.push(
            "weights: the earlier run's multilayer head cannot be trained further, so this run takes only its backbone"
                .to_owned(),
        );
    }
    if metadata(weights, "refit").is_some() && !replaces_head(config) {
        notes.push(
            "weights: the earlier run is a linear probe that was refitted to its validation images, so those cannot \
             validate this run; its backbone is unchanged, so you lose nothing without --pretrained"
                .to_owned(),
        );
    }
    notes
}
