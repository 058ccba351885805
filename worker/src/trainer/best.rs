//! Serializes and loads the best weights of a run.

use std::collections::BTreeMap;

use data_encoding::BASE64;
use models::graph::METADATA_KEY;
use protocol::EpochResult;
use worker_control::{Best, TrainError};

use super::failure::internal;
use super::link::LazyFile;
use super::setup::Settings;
use super::snapshot::Snapshot;
use crate::model::{Network, weights};

/// Returns the best weights as a `.safetensors` file with timm's tensor names. Its metadata holds the model
/// name, classes, preprocessing and calibration, and the architecture of an exported model.
pub(super) fn to_file(
    best: &Best<Snapshot>,
    classes: &[String],
    settings: &Settings,
) -> Result<LazyFile, TrainError> {
    let (transform, model) = (settings.transform, settings.training.model);
    let names = serde_json::to_string(classes).map_err(internal)?;
    let EpochResult {
        epoch,
        validation_loss,
        temperature,
        known,
        unknown_below,
        ..
    } = &best.of;
    let mut metadata = BTreeMap::from([
        ("model".to_owned(), model.name().to_owned()),
        ("classes".to_owned(), names),
        ("epoch".to_owned(), epoch.to_string()),
        ("validation_loss".to_owned(), validation_loss.to_string()),
        ("image_size".to_owned(), transform.size.to_string()),
    ]);
    metadata.extend(transform.preprocessing.to_metadata());
    metadata.extend(
        model
            .graph()
            .map(|graph| (METADATA_KEY.to_owned(), graph.json.clone())),
    );
    let numbers = [
        ("temperature", temperature),
        ("unknown_below", unknown_below),
    ];
    let numbers = numbers.into_iter();
    metadata.extend(
        numbers.filter_map(|(key, value)| Some((key.to_owned(), value.as_ref()?.to_string()))),
    );
    if !known.is_empty() {
        metadata.insert("known".to_owned(), BASE64.encode(known));
    }
    if settings.training.refits() && *epoch == 1 {
        metadata.insert("refit".to_owned(), true.to_string());
    }
    let weights = best.weights.tensors()?;
    Ok(LazyFile::new(move || {
        weights::to_safetensors(&weights, &metadata).map_err(internal)
    }))
}

/// Loads a file written by [`to_file`] into `model`.
pub(super) fn load(model: &mut Network, file: &[u8]) -> Result<(), TrainError> {
    let entries = weights::parse(file)
        .map_err(|error| internal(format!("the best weights cannot be read: {error}")))?;
    model.load(entries).map_err(internal)
}
