//! Computes a run's sample predictions with the best weights.

use protocol::OutputStats;
use tch::{Kind, Tensor};
use worker_control::TrainError;
use worker_data::Normaliser;

use super::cam_overlay::cam_overlay;
use super::data::Data;
use super::failure::internal;
use super::link::{Prediction, Predictions};
use super::replica::Replica;
use crate::model::{Explained, no_grad};
use crate::objective::activation_maps;

/// Predicts the class of each of `samples`, and draws its class activation map over the image.
pub(super) fn predict(
    replica: &Replica,
    data: &Data,
    samples: &[u32],
    stats: &[OutputStats],
) -> Result<Predictions, TrainError> {
    let (cache, supervision) = (&data.cache, &data.supervision);
    let pixels = cache.batch(samples).map_err(internal)?;
    let preprocessing = cache.transform().preprocessing;
    let normaliser = Normaliser::new(preprocessing, cache.size(), replica.device(), Kind::Float);
    let images = normaliser.map_err(internal)?.apply(&pixels);
    let images = images.map_err(internal)?;
    let shown = |logits: &Tensor| supervision.shown(stats, samples, logits).into_iter();
    let choose = |logits: &Tensor| {
        let outputs = shown(logits).map(|(output, _)| i64::from(output));
        Tensor::from_slice(&Vec::from_iter(outputs))
    };
    let Explained { logits, cam, .. } = no_grad(|| replica.explain(&images, choose))?;
    let cam = activation_maps(supervision.objective, cam);
    let size = pixels.size().get(1).copied().unwrap_or_default();
    let mut predictions = Vec::with_capacity(samples.len());
    for ((&sample, (class, probability)), place) in samples.iter().zip(shown(&logits)).zip(0..) {
        let tile = cam_overlay(&pixels.get(place), &cam.get(place)).map_err(internal)?;
        predictions.push(Prediction {
            sample,
            class,
            probability,
            pixels: Vec::<u8>::try_from(&tile.reshape([-1])).map_err(internal)?,
        });
    }
    Ok(Predictions {
        image_size: size as u32,
        predictions,
    })
}
