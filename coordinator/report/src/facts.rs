//! The content of a report, read from the run directory and free of markup.

use std::path::{Path, PathBuf};

use coordinator_config::Asked;
use models::Model;
use rundir::record::JournalEntry;
use rundir::study::StudyRecord;
use rundir::trade_off::MeasuredModel;
use rundir::{
    BAD_FILES, CANDIDATES, CONFIG, CURVES, INPUTS, PREDICTIONS, Split, StoreError, StoredRun,
};
use scoring::Objective;

use crate::assessment::{Assessment, objective};

pub struct Report {
    pub(super) run: StoredRun,
    pub(super) name: String,
    pub(super) settings: Asked,
    pub(super) split: Option<Split>,
    pub(super) study: Option<StudyRecord>,
    /// The number of each candidate that has lost workers, and how many.
    pub(super) lost_by_candidates: Vec<(usize, usize)>,
    pub(super) trade_off: Vec<MeasuredModel>,
    pub(super) skipped: usize,
    pub(super) assessment: Option<Assessment>,
    pub(super) curves: Option<Vec<u8>>,
    pub(super) predictions: Option<Vec<u8>>,
    pub(super) inputs: Option<Vec<u8>>,
    pub(super) objective: Objective,
}

pub fn name(run: &Path) -> String {
    let path = run.canonicalize().unwrap_or_else(|_| run.to_owned());
    let name = path.file_name().unwrap_or(run.as_os_str());
    name.to_string_lossy().into_owned()
}

/// Returns the settings in the `config.toml` of a run.
pub fn settings(run: &StoredRun) -> Result<Asked, StoreError> {
    Asked::of_run(&run.settings)
        .map_err(|error| StoreError::damaged(&run.path.join(CONFIG), error.message()))
}

/// Reads the journals of the candidates that are still in the directory of the `study`'s run.
fn lost_by_candidates(run: &Path, study: Option<&StudyRecord>) -> Vec<(usize, usize)> {
    let lost = |number: usize| {
        let candidate = StoredRun::read(&run.join(CANDIDATES).join(number.to_string())).ok()?;
        let lost = candidate
            .record
            .count(|event| matches!(event, JournalEntry::Lost { .. }));
        (lost > 0).then_some((number, lost))
    };
    (1..=study.map_or(0, |study| study.candidates.len()))
        .filter_map(lost)
        .collect()
}

impl Report {
    /// Makes the report's commands name the run by `location`, such as its URL, instead of the directory that was read.
    pub fn located_at(mut self, location: PathBuf) -> Self {
        self.run.path = location;
        self
    }

    pub fn of(run: StoredRun) -> Result<Self, StoreError> {
        let name = name(&run.path);
        let assessment = Assessment::read(&run)?;
        let trade_off = run.trade_off().models;
        let path = run.path.clone();
        // The report describes the model with which the run predicts.
        let run = run.delivered_candidate()?.unwrap_or(run);
        let study = run.study()?;
        let skipped = run.file(BAD_FILES)?.unwrap_or_default();
        Ok(Self {
            name,
            settings: settings(&run)?,
            skipped: skipped.iter().filter(|byte| **byte == b'\n').count(),
            objective: objective(&run),
            assessment,
            curves: run.file(CURVES)?,
            predictions: run.file(PREDICTIONS)?,
            inputs: run.file(INPUTS)?,
            split: run.split()?,
            trade_off,
            lost_by_candidates: lost_by_candidates(&path, study.as_ref()),
            study,
            run: StoredRun { path, ..run },
        })
    }

    /// Returns the path below the run directory of the weights that the report describes.
    pub(super) fn weights(&self) -> &'static str {
        let delivered = self.assessment.as_ref().map(|results| results.delivered);
        delivered.unwrap_or_default().single().file()
    }

    /// Returns the first epoch whose validation loss counts for early stopping.
    pub(super) fn start_epoch(&self) -> u32 {
        self.settings.early_stopping_start.unwrap_or(1)
    }

    /// Returns the name of the run's model.
    pub(super) fn model(&self) -> String {
        (self.settings.training.model.clone())
            .unwrap_or(Model::default().into())
            .to_string()
    }
}
