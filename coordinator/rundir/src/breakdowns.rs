//! `epochs/003.json`: an epoch's confusion matrix or metrics per output on the validation set, and its worst
//! mistakes. That of a linear probe has the same for its out-of-fold predictions. An epoch that is the best
//! so far also has the outputs for those images, or for a sample of them.
//! The file is written before the epoch's record in `metrics.jsonl`.
//!
//! `mistakes.json`: the images of the best epoch's worst misclassifications, which a worker sends at the end
//! of the run.

use std::path::Path;

use data_encoding::BASE64;
use scoring::{Breakdown, Evaluation, Targets, ValidationOutputs};
use serde::{Deserialize, Serialize};

use super::{EPOCHS, StoreError, file_names, migration, parse_if_there};
use crate::checksums::declare;
use crate::record::StoredEvaluation;

#[derive(Serialize, Deserialize)]
struct File {
    epoch: u32,
    #[serde(flatten)]
    validation: StoredEvaluation,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    cross_validated: Option<StoredEvaluation>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    validation_outputs: Option<StoredOutputs>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    cross_validated_outputs: Option<StoredOutputs>,
}

#[derive(Serialize, Deserialize)]
struct StoredOutputs {
    images: Vec<u32>,
    labels: Vec<u32>,
    #[serde(with = "crate::sparse_rows")]
    targets: Vec<Targets>,
    groups: Vec<Option<u32>>,
    /// The rows of outputs as little-endian float32, in Base64.
    values: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    sampled_from: Option<usize>,
    are_unseen: bool,
}

impl From<&ValidationOutputs> for StoredOutputs {
    fn from(all: &ValidationOutputs) -> Self {
        let bytes = all.outputs.iter().flat_map(|output| output.to_le_bytes());
        Self {
            images: all.samples.clone(),
            labels: all.labels.clone(),
            targets: all.targets.clone(),
            groups: all.groups.clone(),
            values: BASE64.encode(&Vec::from_iter(bytes)),
            sampled_from: all.sampled_from,
            are_unseen: all.are_unseen,
        }
    }
}

impl StoredOutputs {
    /// Returns `None` unless the values have the shape `[images, width]`, and each image has a valid class or targets.
    fn decode(self, width: usize) -> Option<ValidationOutputs> {
        let bytes = BASE64.decode(self.values.as_bytes()).ok()?;
        let count = self.images.len();
        let fits = !bytes.is_empty()
            && bytes.len() == size_of::<f32>() * count * width
            && [[count, 0], [0, count]].contains(&[self.labels.len(), self.targets.len()])
            && [0, count].contains(&self.groups.len())
            && self.labels.iter().all(|label| (*label as usize) < width);
        let (floats, _) = bytes.as_chunks();
        fits.then(|| ValidationOutputs {
            samples: self.images,
            labels: self.labels,
            targets: self.targets,
            groups: self.groups,
            outputs: floats.iter().copied().map(f32::from_le_bytes).collect(),
            sampled_from: self.sampled_from,
            are_unseen: self.are_unseen,
        })
    }
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct MistakeImage {
    pub image: u32,
    /// The probability of the predicted class or label, or the predicted number.
    pub probability: f32,
    /// The image under its heat map.
    pub jpeg: String,
    /// The image alone. It is absent if there is no heat map.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub plain: Option<String>,
}

impl MistakeImage {
    pub fn new(image: u32, probability: f32, jpeg: &[u8]) -> Self {
        let jpeg = BASE64.encode(jpeg);
        Self {
            image,
            probability,
            jpeg,
            plain: None,
        }
    }
}

pub(crate) fn name(epoch: u32) -> String {
    format!("{EPOCHS}/{epoch:03}.json")
}

pub(crate) fn encode(epoch: u32, breakdown: &Breakdown) -> serde_json::Result<String> {
    serde_json::to_string(&File {
        epoch,
        validation: (&breakdown.validation).into(),
        cross_validated: breakdown.cross_validated.as_ref().map(Into::into),
        validation_outputs: breakdown.outputs.as_ref().map(Into::into),
        cross_validated_outputs: breakdown.cross_validated_outputs.as_ref().map(Into::into),
    })
}

pub(super) fn write(root: &Path, epoch: u32, breakdown: &Breakdown) -> Result<(), StoreError> {
    let name = name(epoch);
    let path = root.join(&name);
    let write = || {
        let folder = root.join(EPOCHS);
        if !folder.is_dir() {
            std::fs::create_dir(&folder)?;
            atomic_file::sync(root)?;
        }
        let text = (encode(epoch, breakdown)? + "\n").into_bytes();
        declare::writing(root, &[(&name, &text)], || atomic_file::write(&path, &text))
    };
    write().map_err(StoreError::write(&path))
}

/// Reads the breakdown of `epoch`. Returns `None` if the file is missing.
pub(super) fn read(root: &Path, epoch: u32) -> Result<Option<Breakdown>, StoreError> {
    parse_if_there(&root.join(name(epoch)), |text| decode(&text))
}

fn decode(text: &[u8]) -> anyhow::Result<Breakdown> {
    let file: File = migration::parse(EPOCHS, text)?;
    let validation = Evaluation::try_from(file.validation)?;
    let width = validation.outputs.len();
    Ok(Breakdown {
        validation,
        outputs: file.validation_outputs.and_then(|all| all.decode(width)),
        cross_validated_outputs: file
            .cross_validated_outputs
            .and_then(|all| all.decode(width)),
        cross_validated: file.cross_validated.map(Evaluation::try_from).transpose()?,
    })
}

/// Removes the files of the epochs after `last`, and temporary files left by a crash.
pub(super) fn truncate(root: &Path, last: u32) -> Result<(), StoreError> {
    let folder = root.join(EPOCHS);
    if !folder.is_dir() {
        return Ok(());
    }
    atomic_file::sweep(&folder).map_err(StoreError::write(&folder))?;
    let mut later = file_names(root, EPOCHS);
    later.retain(|name| {
        let stem = Path::new(name).file_stem().unwrap_or_default();
        (stem.to_string_lossy().parse()).is_ok_and(|epoch: u32| epoch > last)
    });
    declare::remove_files(root, &later)
}
