//! Read-only access to a run directory. It holds no lock and changes nothing, so it also works while the run
//! is in progress.

use std::collections::{BTreeMap, HashSet};
use std::path::{Path, PathBuf};

use coordinator_core::event::{ListedFile, StopReason};
use coordinator_core::warning::Warning;
use data_encoding::BASE64;
use dataset::manifest::annotations::{Annotations, Distillation};
use scoring::difference::Difference;
use scoring::{Breakdown, ImageGroups, Objective, Targets, ValidationOutputs};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::journal::{EVENTS, lines_of};
use super::{
    ANNOTATIONS, BEST_WEIGHTS, COMPARISON, CONFIG, INHERITED, Lineage, MISTAKES, MistakeImage,
    ORIGINAL_SIZE, SPLIT, Split, StoreError, WARNINGS, breakdowns, epochs, files, header, if_there,
    migration, parse_if_there, read_if_there,
};
use crate::directory::is_running;
use crate::record::RunRecord;
use crate::study::StudyRecord;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RunState {
    Running,
    /// The run ended with this stop reason, and its results are complete.
    Ended(String),
    /// The run was stopped or its coordinator died. It can be resumed.
    Interrupted,
    /// The run failed with this error. It can be resumed.
    Failed(String),
}

/// The contents of [`WARNINGS`]: all warnings about the results of the best weights, which are from `epoch`.
#[derive(Debug, Serialize, Deserialize)]
pub struct Warnings {
    pub epoch: u32,
    /// The text of each warning.
    warnings: Vec<String>,
    /// The same warnings with their parts.
    warning_records: Vec<Warning>,
}

impl Warnings {
    pub fn new(epoch: u32, warnings: Vec<Warning>) -> Self {
        Self {
            epoch,
            warnings: warnings.iter().map(Warning::to_string).collect(),
            warning_records: warnings,
        }
    }
}

/// The contents of [`COMPARISON`]: how a run's model differs from that of the run before it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Comparison {
    /// The validation loss in the metadata of the best weights, which identifies them.
    pub weights: String,
    /// Whether the later run has started from the earlier one's weights. Otherwise a stored comparison follows a review.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub continues: bool,
    /// `test` or `validation`.
    pub set: String,
    pub images: usize,
    #[serde(flatten)]
    pub difference: Difference,
    /// The number of groups between which the interval is taken, if some images share one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub groups: Option<usize>,
    /// How the classes, labels or targets differ.
    pub classes: Vec<ClassChange>,
    /// Whether a change of the classes may explain the difference, because the earlier run's labels are not known. There
    /// is no interval then.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub confounded: bool,
    /// The earlier and the later value of each setting that differs.
    pub settings: BTreeMap<String, [Option<String>; 2]>,
}

/// Classes, labels or targets of an earlier run, and those that a later one has in their place. One side may be empty.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClassChange {
    pub before: Vec<String>,
    pub after: Vec<String>,
    /// Whether both models are scored on them, as on one class.
    pub compared: bool,
}

#[derive(Debug)]
pub struct StoredRun {
    pub path: PathBuf,
    /// The contents of the [`CONFIG`] file.
    pub settings: String,
    pub record: RunRecord,
    pub state: RunState,
}

impl StoredRun {
    pub fn read(root: &Path) -> Result<Self, StoreError> {
        let settings = parse_if_there(&root.join(CONFIG), String::from_utf8)?;
        let settings = settings.ok_or_else(|| StoreError::not_a_run(root))?;
        migration::check_format(root)?;
        // Check the lock before reading the events, so that a run that ends in between is not seen as
        // interrupted.
        let running = is_running(root);
        let events = lines_of(&root.join(EVENTS))?;
        let epochs = epochs::read(root)?;
        let record = RunRecord::new(events, epochs, header::epoch(&root.join(BEST_WEIGHTS))?);
        Ok(Self {
            path: root.to_owned(),
            settings,
            state: state(&record, running),
            record,
        })
    }

    /// Returns the data set split, or `None` if the run has not written it.
    pub fn split(&self) -> Result<Option<Split>, StoreError> {
        self.parsed(SPLIT)
    }

    /// Like [`split`](Self::split), but without the unlabelled images on which a student has trained.
    pub fn labelled_split(&self) -> Result<Option<Split>, StoreError> {
        let mut split = self.split()?;
        if let Some((split, distillation)) = split.as_mut().zip(self.distillation()?) {
            let unlabelled = distillation.unlabelled.iter();
            let unlabelled: HashSet<String> = unlabelled.map(|image| image.path()).collect();
            split.train.retain(|path| !unlabelled.contains(path));
        }
        Ok(split)
    }

    /// If the best epoch has stored the outputs of only a sample, returns its size and that of the validation set.
    pub fn validation_sample(&self) -> Option<(usize, usize)> {
        let outputs = self.breakdown(self.record.best_epoch()?).ok()??.outputs?;
        Some((outputs.samples.len(), outputs.sampled_from?))
    }

    /// Joins the named groups of the images of stored `outputs` with the run's duplicates. Returns `None` if they are not
    /// stored.
    pub fn groups_of(&self, outputs: &ValidationOutputs) -> Option<ImageGroups> {
        outputs.groups.first()?;
        let files = self.files().ok()?;
        let image = |(sample, group): (&u32, &Option<u32>)| {
            Some((files.get(*sample as usize)?.path.as_str(), *group))
        };
        let images: Option<Vec<_>> = outputs
            .samples
            .iter()
            .zip(&outputs.groups)
            .map(image)
            .collect();
        Some(self.split().ok()??.groups(&images?))
    }

    /// Returns what the run's teacher has handed to it, if the run is a student.
    pub fn distillation(&self) -> Result<Option<Distillation>, StoreError> {
        Ok(self
            .annotations()?
            .and_then(|annotations| annotations.distillation))
    }

    /// Returns the study that has chosen this run's model or is still doing so, if there is one.
    pub fn study(&self) -> Result<Option<StudyRecord>, StoreError> {
        StudyRecord::read(&self.path)
    }

    /// Returns the details of the validation of `epoch`, if the run has stored them.
    pub fn breakdown(&self, epoch: u32) -> Result<Option<Breakdown>, StoreError> {
        breakdowns::read(&self.path, epoch)
    }

    pub fn mistakes(&self) -> Result<Vec<MistakeImage>, StoreError> {
        Ok(self.parsed(MISTAKES)?.unwrap_or_default())
    }

    /// Returns the list of data files, which is empty if the run has not written it.
    pub fn files(&self) -> Result<Vec<ListedFile>, StoreError> {
        Ok(files::read(&self.path)?.unwrap_or_default())
    }

    /// Returns those of the data files whose labels in this run are known, with their targets. A class is a target of 1.
    pub fn targets(&self, objective: Objective) -> Result<Vec<(ListedFile, Targets)>, StoreError> {
        let (split, files) = (self.split()?.unwrap_or_default(), self.files()?);
        let mut labels = Vec::from_iter(split.labels.into_iter().map(Some));
        if labels.is_empty() && objective.has_classes() {
            labels = migration::labels(
                &split.classes,
                &files,
                &self.annotations()?.unwrap_or_default(),
            );
        }
        let one_hot = |class: Option<u32>| Some(Targets::from_iter([(class?, 1.0)]));
        let targets = labels
            .into_iter()
            .map(one_hot)
            .chain(split.targets.into_iter().map(Some));
        let known = |(file, targets): (_, Option<_>)| Some((file, targets?));
        Ok(files.into_iter().zip(targets).filter_map(known).collect())
    }

    /// Returns the paths of the files that the run could not decode.
    pub fn bad_files(&self) -> Result<HashSet<String>, StoreError> {
        let listed = self.file(crate::BAD_FILES)?.unwrap_or_default();
        let path = |line| {
            let record: serde_json::Value = serde_json::from_slice(line).ok()?;
            Some(record["path"].as_str()?.to_owned())
        };
        Ok(listed
            .split(|byte| *byte == b'\n')
            .filter_map(path)
            .collect())
    }

    /// Returns the images of the runs that trained the initial weights, or `None` if the run has recorded none.
    pub fn lineage(&self) -> Result<Option<Lineage>, StoreError> {
        self.parsed(INHERITED)
    }

    /// Returns what `--corrections` has changed in the run's data.
    pub fn annotations(&self) -> Result<Option<Annotations>, StoreError> {
        self.parsed(ANNOTATIONS)
    }

    /// Returns the headline metric of the initial weights, if the run has stored one.
    pub fn earlier_score(&self) -> Result<Option<f64>, StoreError> {
        let stored: Option<serde_json::Value> = self.parsed(super::EARLIER_MODEL)?;
        Ok(stored.and_then(|stored| stored["value"].as_f64()))
    }

    /// Returns the comparison with the run before this one, unless this one has had other best weights since.
    pub fn comparison(&self) -> Result<Option<Comparison>, StoreError> {
        let stored: Option<Comparison> = self.parsed(COMPARISON)?;
        Ok(stored.filter(|stored| stored.weights == self.weights_id()))
    }

    /// Returns the value of [`Comparison::weights`] for the best weights.
    pub fn weights_id(&self) -> String {
        weight_files::metadata(&self.path.join(BEST_WEIGHTS), "validation_loss").unwrap_or_default()
    }

    /// Returns the warnings that the run stored when it ended, unless it has had other best weights since.
    pub fn warnings(&self) -> Result<Option<Vec<Warning>>, StoreError> {
        let stored: Option<Warnings> = self.parsed(WARNINGS)?;
        let current = stored.filter(|stored| Some(stored.epoch) == self.record.best_epoch());
        Ok(current.map(|stored| stored.warning_records))
    }

    /// Returns the file of the model with which the run predicts, or of the first member of its ensemble.
    pub fn single_model(&self) -> PathBuf {
        self.path.join(self.delivered().single().file())
    }

    /// Returns an entry in the metadata of the model with which the run predicts.
    pub fn model_metadata(&self, key: &str) -> Option<String> {
        weight_files::metadata(&self.path.join(self.delivered().file()), key)
    }

    /// Returns the typical width and height of the images before resizing, if the run has measured them.
    pub fn original_size(&self) -> Result<Option<[u32; 2]>, StoreError> {
        self.parsed(ORIGINAL_SIZE)
    }

    /// Returns the concatenated class centroids of the best weights, if they have any.
    pub fn centroids(&self) -> Option<Vec<u8>> {
        let text = weight_files::metadata(&self.path.join(BEST_WEIGHTS), "known")?;
        BASE64.decode(text.as_bytes()).ok()
    }

    /// Returns whether the [single model](Self::single_model) was fitted to the validation images too, by `--refit`.
    pub fn is_refitted(&self) -> bool {
        weight_files::metadata(&self.single_model(), "refit").is_some()
    }

    pub(crate) fn parsed<T: DeserializeOwned>(
        &self,
        name: &'static str,
    ) -> Result<Option<T>, StoreError> {
        parse_if_there(&self.path.join(name), |text| migration::parse(name, &text))
    }

    pub fn file(&self, name: &'static str) -> Result<Option<Vec<u8>>, StoreError> {
        read_if_there(&self.path.join(name))
    }
}

/// Returns the run directories directly under `parent`, sorted by name.
pub fn run_directories(parent: &Path) -> Result<Vec<PathBuf>, StoreError> {
    let listing = if_there(std::fs::read_dir(parent)).map_err(StoreError::read(parent))?;
    let entries = listing.into_iter().flatten();
    let paths = entries.flatten().map(|entry| entry.path());
    let mut runs: Vec<PathBuf> = paths.filter(|path| path.join(CONFIG).is_file()).collect();
    runs.sort();
    Ok(runs)
}

/// Derives a run's state from its last `resumed` or `ended` event, and from whether a coordinator is running.
fn state(record: &RunRecord, running: bool) -> RunState {
    match record.outcome() {
        Some((reason, false)) => RunState::Failed(reason.to_owned()),
        Some((reason, true)) if reason != StopReason::Interrupted.label() => {
            RunState::Ended(reason.to_owned())
        }
        None if running => RunState::Running,
        _ => RunState::Interrupted,
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Journal, RunStore};
    use super::*;
    use crate::record::JournalEntry;

    #[test]
    fn a_run_is_read_while_its_coordinator_works_on_it_and_after() {
        let parent = tempfile::tempdir().unwrap();
        let path = parent.path().join("run");
        let store = RunStore::create(&path).unwrap();
        let not_yet = StoredRun::read(&path).unwrap_err();
        assert!(matches!(not_yet, StoreError::NotARun { .. }), "{not_yet}");
        store.write(CONFIG, b"seed = 1\n").unwrap();
        let mut journal = Journal::open(store.directory()).unwrap();
        journal.append(JournalEntry::a_start()).unwrap();
        let state = || StoredRun::read(&path).unwrap().state;
        assert_eq!(state(), RunState::Running);
        // Simulate a line that is still being written.
        let events = path.join(EVENTS);
        let whole = std::fs::read(&events).unwrap();
        std::fs::write(&events, [&whole[..], b"{\"time"].concat()).unwrap();
        assert_eq!(state(), RunState::Running);
        let length = std::fs::read(&events).unwrap().len();
        assert_eq!(length, whole.len() + 6, "nothing is changed");
        std::fs::write(&events, whole).unwrap();
        drop(store);
        assert_eq!(state(), RunState::Interrupted);

        let (ended, said) = (JournalEntry::an_end, str::to_owned);
        for (entry, expected) in [
            (ended("no pipe", false), RunState::Failed(said("no pipe"))),
            (ended("interrupted", true), RunState::Interrupted),
            (ended("patience", true), RunState::Ended(said("patience"))),
            (JournalEntry::a_resume(), RunState::Interrupted),
        ] {
            journal.append(entry).unwrap();
            assert_eq!(state(), expected);
        }
        let _store = RunStore::open(&path).unwrap();
        assert_eq!(state(), RunState::Running);
        let found = run_directories(parent.path()).unwrap();
        assert_eq!(found, std::slice::from_ref(&path));
        assert_eq!(run_directories(&path).unwrap(), Vec::<PathBuf>::new());
    }
}
