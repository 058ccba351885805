//! The outputs of a study's candidates on the validation set.

use std::path::{Path, PathBuf};
use std::time::Instant;

use common::inference::{Outcome, Response};
use coordinator_config::RunConfig;
use coordinator_core::event::Position;
use export::Trained;
use mirror::read::{self, Part};
use rundir::{Checkpoints, StoreError};
use tempfile::NamedTempFile;

use crate::error;
use crate::exit::Failure;
use crate::export::unusable;
use crate::inference::samples::Samples;
use crate::inference::weights::Weights;
use crate::inference::workers::{BATCH_SIZE, WorkerArgs, ask_rows};
use crate::stored::find::{self, Needs};
use crate::stored::remote;

pub struct Scored {
    pub number: usize,
    /// A row for each validation image. Logits of classes are divided by the candidate's temperature.
    pub outputs: Vec<f32>,
    /// The time that an image takes in a full batch.
    pub seconds: f64,
    /// The weights that were validated.
    file: NamedTempFile,
}

impl Scored {
    /// Has workers apply the `model` of the candidate with this `number` to the `samples`.
    pub fn new(
        number: usize,
        model: &Trained,
        samples: &Samples,
        workers: &WorkerArgs,
    ) -> Result<Self, Failure> {
        let file = temporary_file(model)?;

        // The first batch warms the worker up, so at least one more is needed for the time.
        let count = samples.files.len().max(2 * BATCH_SIZE);
        let images = Vec::from_iter(
            samples
                .files
                .iter()
                .map(|(file, _)| file)
                .cycle()
                .take(count),
        );
        let (mut rows, mut first, mut seconds) = (Vec::new(), None, 0.0);
        ask_rows(
            workers,
            &Weights::find(file.path())?.arguments(&["--raw"]),
            &images,
            |row| {
                seconds = first
                    .get_or_insert_with(Instant::now)
                    .elapsed()
                    .as_secs_f64()
                    / (count - BATCH_SIZE) as f64;
                rows.push(row);
                Ok(())
            },
        )?;
        let (temperature, mut outputs) = (
            model.temperature().map_err(unusable(file.path()))? as f32,
            Vec::new(),
        );
        for Response { path, outcome, .. } in rows.into_iter().take(samples.files.len()) {
            match outcome {
                Outcome::Done(row) => outputs.extend(row.values().map(|value| value / temperature)),
                Outcome::Failed { error } => return Err(error::data(format!("{path}: {error}"))),
            }
        }
        Ok(Self {
            number,
            outputs,
            seconds,
            file,
        })
    }

    pub fn model(&self) -> Result<Trained, Failure> {
        Trained::read(&read_file(self.file.path().to_owned())?).map_err(unusable(self.file.path()))
    }
}

/// Reads a candidate's best weights. A probe gets back the head that has not been fitted to the validation images.
/// Returns `None` if that head is gone.
pub fn validated_model(candidate: &Path) -> Result<Option<Trained>, Failure> {
    let weights = find::best_weights(&find::existing(candidate, Needs::Weights)?)?;
    let mut model = Trained::read(&read_file(weights.clone())?).map_err(unusable(&weights))?;
    if weight_files::metadata(&weights, "refit").is_some() {
        let directory = match remote::url(candidate)? {
            Some(url) => read::run(&url, &RunConfig::cache_dir(), Part::All)?.directory,
            None => candidate.to_owned(),
        };
        let checkpoint = Checkpoints::open(&directory).state_path(Position::start_of(2));
        if !checkpoint.exists() {
            return Ok(None);
        }
        model
            .restore_validated_head(&read_file(checkpoint)?)
            .map_err(unusable(&weights))?;
    }
    Ok(Some(model))
}

pub fn temporary_file(model: &Trained) -> Result<NamedTempFile, Failure> {
    let failed = |error| error::worker(format!("cannot use a temporary file: {error}"));
    let file = NamedTempFile::with_suffix(".safetensors").map_err(failed)?;
    std::fs::write(&file, model.to_bytes()).map_err(failed)?;
    Ok(file)
}

fn read_file(path: PathBuf) -> Result<Vec<u8>, StoreError> {
    std::fs::read(&path).map_err(|source| StoreError::Read { path, source })
}
