//! Computes a run's sample predictions with the best weights.

use protocol::OutputStats;
use tch::{Kind, Tensor};
use worker_control::TrainError;
use worker_data::pictures::{self, SHOWN_INPUTS};
use worker_data::{Augmentation, Normaliser};

use super::cam_overlay::tile;
use crate::model::{Explained, no_grad};
use crate::objective::activation_maps;
use crate::trainer::data::Data;
use crate::trainer::failure::internal;
use crate::trainer::link::{Prediction, Predictions};
use crate::trainer::replica::Replica;

/// Predicts the class of each of `samples`, and draws its class activation map over the image.
pub(crate) fn predict(
    replica: &Replica,
    data: &Data,
    samples: &[u32],
    stats: &[OutputStats],
    temperature: f64,
    augmentation: Augmentation,
) -> Result<Predictions, TrainError> {
    let (cache, supervision) = (&data.cache, &data.supervision);
    let pixels = cache.batch(samples).map_err(internal)?;
    let preprocessing = cache.transform().preprocessing;
    let normaliser = Normaliser::new(preprocessing, cache.size(), replica.device(), Kind::Float);
    let images = normaliser.map_err(internal)?.apply(&pixels);
    let images = images.map_err(internal)?;
    let shown = |logits: &Tensor| {
        supervision
            .shown(stats, temperature, samples, logits)
            .into_iter()
    };
    let choose = |logits: &Tensor| {
        let outputs = shown(logits).map(|(output, _)| i64::from(output));
        Tensor::from_slice(&Vec::from_iter(outputs))
    };
    let Explained { logits, cam, .. } = no_grad(|| replica.explain(&images, choose))?;
    let cam = activation_maps(supervision.objective, cam);
    // A rectangle keeps its detail as far as the tiles of the plots can show it.
    let size = cache.size();
    let side = size.side().max(size.height.max(size.width).min(400));
    let mut predictions = Vec::with_capacity(samples.len());
    for ((&sample, (class, probability)), place) in samples.iter().zip(shown(&logits)).zip(0..) {
        let image = Vec::<u8>::try_from(pixels.get(place).reshape([-1])).map_err(internal)?;
        predictions.push(Prediction {
            sample,
            class,
            probability,
            pixels: tile(&image, size, &cam.get(place), side).map_err(internal)?,
            plain: pictures::framed(&image, size, side.into()),
        });
    }
    // The picture is optional, so files that have gone since training are no error.
    let files = cache
        .map_files(&samples[..samples.len().min(SHOWN_INPUTS)], Some)
        .unwrap_or_default();
    Ok(Predictions {
        image_size: side,
        predictions,
        inputs: pictures::inputs(&files, cache.transform(), augmentation),
    })
}
