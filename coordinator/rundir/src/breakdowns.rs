//! `epochs/003.json`: an epoch's confusion matrix or metrics per output on the validation set, and its worst
//! mistakes. The file is written before the epoch's record in `metrics.jsonl`.
//!
//! `mistakes.json`: the images of the best epoch's worst misclassifications, which a worker sends at the end
//! of the run.

use std::path::{Path, PathBuf};

use anyhow::Context;
use coordinator_core::event::{Breakdown, Confusion, Evaluated};
use data_encoding::BASE64;
use serde::{Deserialize, Serialize};

use super::{StoreError, atomic, parse_if_there};

pub const EPOCHS: &str = "epochs";

#[derive(Serialize, Deserialize)]
struct File {
    epoch: u32,
    /// The number of classes. `labels.txt` lists their names in label order.
    classes: u32,
    /// The non-zero entries of the confusion matrix, as (true class, predicted class, count).
    confusion: Vec<(u32, u32, u64)>,
    /// The worst misclassifications as (image, true class, predicted class, loss), highest loss first. An
    /// image is identified by its zero-based line in `files.jsonl`.
    #[serde(default)]
    mistakes: Vec<(u32, u32, u32, f64)>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct MistakeImage {
    pub image: u32,
    /// The probability of the predicted class or label, or the predicted number.
    pub probability: f32,
    pub jpeg: String,
}

impl MistakeImage {
    pub fn new(image: u32, probability: f32, jpeg: &[u8]) -> Self {
        let jpeg = BASE64.encode(jpeg);
        Self {
            image,
            probability,
            jpeg,
        }
    }
}

fn path(root: &Path, epoch: u32) -> PathBuf {
    root.join(EPOCHS).join(format!("{epoch:03}.json"))
}

fn encode(epoch: u32, breakdown: &Breakdown) -> serde_json::Result<String> {
    let confusion = match breakdown {
        Breakdown::Classes(confusion) => confusion,
        Breakdown::Outputs(evaluation) => return serde_json::to_string(evaluation),
    };
    let mistake = |of: &Evaluated| (of.sample, of.truth, of.predicted, of.loss);
    let file = File {
        epoch,
        classes: confusion.classes(),
        confusion: confusion.counts().collect(),
        mistakes: confusion.mistakes().iter().map(mistake).collect(),
    };
    serde_json::to_string(&file)
}

pub(super) fn write(root: &Path, epoch: u32, breakdown: &Breakdown) -> Result<(), StoreError> {
    let path = path(root, epoch);
    let write = || {
        let folder = root.join(EPOCHS);
        if !folder.is_dir() {
            std::fs::create_dir(&folder)?;
            atomic::sync(root)?;
        }
        let text = encode(epoch, breakdown)? + "\n";
        atomic::write(&path, text.as_bytes())
    };
    write().map_err(StoreError::write(&path))
}

/// Reads the breakdown of `epoch`. Returns `None` if the file is missing, as in runs of older
/// versions.
pub(super) fn read(root: &Path, epoch: u32) -> Result<Option<Breakdown>, StoreError> {
    parse_if_there(&path(root, epoch), |text| decode(&text))
}

fn decode(text: &[u8]) -> anyhow::Result<Breakdown> {
    if let Ok(evaluation) = serde_json::from_slice(text) {
        return Ok(Breakdown::Outputs(evaluation));
    }
    let mistake = |(sample, truth, predicted, loss)| Evaluated {
        sample,
        truth,
        predicted,
        loss,
    };
    let file: File = serde_json::from_slice(text)?;
    let mistakes = file.mistakes.into_iter().map(mistake).collect();
    let confusion = Confusion::recorded(file.classes, file.confusion, mistakes);
    let confusion = confusion.context("a class index is out of range")?;
    Ok(Breakdown::Classes(confusion))
}

/// Removes the files of the epochs after `last`, and temporary files left by a crash.
pub(super) fn truncate(root: &Path, last: u32) -> Result<(), StoreError> {
    let folder = root.join(EPOCHS);
    if !folder.is_dir() {
        return Ok(());
    }
    let remove = || {
        atomic::sweep(&folder)?;
        for entry in std::fs::read_dir(&folder)? {
            let path = entry?.path();
            let name = path.file_stem().unwrap_or_default().to_string_lossy();
            if name.parse().is_ok_and(|epoch: u32| epoch > last) {
                std::fs::remove_file(path)?;
            }
        }
        Ok(())
    };
    remove().map_err(StoreError::write(&folder))
}
