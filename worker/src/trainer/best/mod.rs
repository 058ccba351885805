//! Serializes the best weights of a run. After training, [`finish`] applies them to sample images and to the test set.

pub(crate) mod cam_overlay;
pub(super) mod finish;
mod predict;
pub(super) mod profile;

use std::collections::BTreeMap;
use std::fmt::Display;

use data_encoding::BASE64;
use models::Readout;
use models::graph::METADATA_KEY;
use protocol::{Objective, OutputStats, Precision};
use raster::profile::Profile;
use worker_control::{Best, TrainError};

use super::context::Context;
use super::failure::internal;
use super::link::LazyFile;
use super::recovery::snapshot::Snapshot;
use crate::model::weights::{self, WITHOUT_TF32};

/// Returns the best weights as a `.safetensors` file with timm's tensor names. Its metadata holds the model
/// name, classes, preprocessing, input profile and calibration, and the architecture of an exported model.
pub(super) fn to_file(
    best: &Best<Snapshot>,
    context: &Context<'_>,
) -> Result<LazyFile, TrainError> {
    let (settings, supervision) = (context.settings, &context.data.supervision);
    let (transform, model) = (settings.transform, settings.training.model);
    let names = serde_json::to_string(&context.data.manifest.classes).map_err(internal)?;
    let mut metadata = BTreeMap::from_iter(transform.preprocessing.to_metadata());
    let mut set = |key: &str, value: &dyn Display| metadata.insert(key.into(), value.to_string());
    set("model", &model.name());
    set("classes", &names);
    set("epoch", &best.result.epoch);
    set("validation_loss", &best.result.validation_loss);

    if let Some(graph) = model.graph() {
        set(METADATA_KEY, &graph.json);
    }
    if settings.training.head.readout() == Readout::Multilayer {
        set(Readout::METADATA.0, &Readout::METADATA.1);
    }
    if settings.precision == Some(Precision::Fp32) {
        set(WITHOUT_TF32.0, &WITHOUT_TF32.1);
    }
    if let Some(temperature) = best.result.temperature {
        set("temperature", &temperature);
    }
    if let Some(threshold) = best.result.unknown_below {
        set("unknown_below", &threshold);
    }
    if !best.result.known.is_empty() {
        set("known", &BASE64.encode(&best.result.known));
    }
    if settings.training.refits() && best.result.epoch == 1 {
        set("refit", &true);
    }
    if !best.result.output_stats.is_empty() || !settings.objective.has_classes() {
        let stats = serde_json::to_string(&best.result.output_stats).map_err(internal)?;
        set(OutputStats::METADATA_KEY, &stats);
    }
    let mut weights = best.weights.tensors()?;
    if let [.., (_, weight), (_, bias)] = &mut weights[..]
        && settings.objective != Objective::default()
    {
        set(Objective::METADATA_KEY, &settings.objective);
        // The snapshot stays as it is, because it may be uploaded again.
        (*weight, *bias) = (weight.detach().copy(), bias.detach().copy());
        supervision.unstandardize_head([weight.shallow_clone(), bias.shallow_clone()]);
    }
    let profile = context.profile.deferred(
        context.setup,
        context.link,
        &context.data.manifest,
        context.data.cache.clone(),
    );
    Ok(LazyFile::new(move || {
        metadata.extend(profile().map(|json| (Profile::METADATA_KEY.to_owned(), json)));
        weights::SafetensorsFile::new(&weights, &metadata).map_err(internal)
    }))
}
