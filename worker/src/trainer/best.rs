//! Serializes and loads the best weights of a run.

use std::collections::BTreeMap;

use data_encoding::BASE64;
use models::graph::METADATA_KEY;
use protocol::{EpochResult, Objective, OutputStats};
use worker_control::{Best, TrainError};

use super::failure::internal;
use super::link::LazyFile;
use super::setup::Settings;
use super::snapshot::Snapshot;
use crate::model::{Network, weights};
use crate::objective::Supervision;

/// Returns the best weights as a `.safetensors` file with timm's tensor names. Its metadata holds the model
/// name, classes, preprocessing and calibration, and the architecture of an exported model.
pub(super) fn to_file(
    best: &Best<Snapshot>,
    classes: &[String],
    settings: &Settings,
    supervision: &Supervision,
) -> Result<LazyFile, TrainError> {
    let (transform, model) = (settings.transform, settings.training.model);
    let names = serde_json::to_string(classes).map_err(internal)?;
    let EpochResult {
        epoch,
        validation_loss,
        temperature,
        known,
        unknown_below,
        output_stats,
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
    let mut weights = best.weights.tensors()?;
    if let (false, [.., (_, weight), (_, bias)]) =
        (settings.objective.has_classes(), &mut weights[..])
    {
        metadata.extend([
            (
                Objective::METADATA_KEY.to_owned(),
                settings.objective.to_string(),
            ),
            (
                OutputStats::METADATA_KEY.to_owned(),
                serde_json::to_string(output_stats).map_err(internal)?,
            ),
        ]);
        // The snapshot stays as it is, because it may be uploaded again.
        (*weight, *bias) = (weight.detach().copy(), bias.detach().copy());
        supervision.unstandardize_head([weight.shallow_clone(), bias.shallow_clone()]);
    }
    Ok(LazyFile::new(move || {
        weights::to_safetensors(&weights, &metadata).map_err(internal)
    }))
}

/// Loads a file written by [`to_file`] into `model`, and returns what it stores about the outputs.
pub(super) fn load(
    model: &mut Network,
    file: &[u8],
    supervision: &Supervision,
) -> Result<Vec<OutputStats>, TrainError> {
    let entries = weights::parse(file)
        .map_err(|error| internal(format!("the best weights cannot be read: {error}")))?;
    model.load(entries).map_err(internal)?;
    supervision.standardize_head(model.head());
    let stats = weight_files::metadata_in(file, OutputStats::METADATA_KEY);
    serde_json::from_str(stats.as_deref().unwrap_or("[]")).map_err(internal)
}
