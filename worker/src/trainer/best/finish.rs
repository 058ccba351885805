//! The work after training, with the best weights: sample predictions and the evaluation of the test set.

use protocol::{Chunk, OutputStats, ValidationSum};
use worker_control::TrainError;
use worker_data::Augmentation;

use super::predict;
use crate::features::StoredFeatures;
use crate::model::weights;
use crate::trainer::context::Context;
use crate::trainer::data::next_batch;
use crate::trainer::failure::internal;
use crate::trainer::link::{Download, Outgoing, Upload};
use crate::trainer::recovery::form;
use crate::trainer::replica::Replica;
use crate::trainer::validation::evaluate;

/// The best weights in a separate replica, which leaves the training state intact.
pub(crate) struct BestModel {
    replica: Replica,
    /// The thresholds or prediction intervals that are stored with the weights.
    output_stats: Vec<OutputStats>,
    temperature: f64,
    stored: Option<StoredFeatures>,
}

impl BestModel {
    /// Downloads the best weights. They compute in fp32, as in `predict`.
    pub(crate) fn download(
        context: &Context<'_>,
        warmed_up: Option<Replica>,
    ) -> Result<Self, TrainError> {
        let mut replica = warmed_up.unwrap_or_else(|| form::empty(context));
        let (file, model) = (context.link.fetch(Download::Best)?, &mut replica.model);
        let entries = weights::parse(&file)
            .map_err(|error| internal(format!("the best weights cannot be read: {error}")))?;
        model.load(entries).map_err(internal)?;
        context.data.supervision.standardize_head(model.head());
        let stats = weight_files::metadata_in(&file[..], OutputStats::METADATA_KEY);
        let stats = serde_json::from_str(stats.as_deref().unwrap_or("[]"));
        let temperature = weight_files::metadata_in(&file[..], "temperature");
        Ok(Self {
            temperature: temperature
                .and_then(|text| text.parse().ok())
                .unwrap_or(1.0),
            stored: context.stored_features(&replica),
            replica,
            output_stats: stats.map_err(internal)?,
        })
    }

    /// Computes and uploads the predictions for `samples`.
    pub(crate) fn predict(
        &self,
        context: &Context<'_>,
        state: Option<&Replica>,
        samples: &[u32],
    ) -> Result<(), TrainError> {
        // The samples are validation images, to which a refitted head has been fitted.
        let validated = state.filter(|state| state.is_probe_before_refit());
        let replica = validated.unwrap_or(&self.replica);
        let augmentation = Augmentation::new(&context.settings.training, context.settings.seed, 1)
            .without_flips(context.omitted_flips);
        let predictions = predict::predict(
            replica,
            &context.data,
            samples,
            &self.output_stats,
            self.temperature,
            augmentation,
        )?;
        let upload = Upload::Predictions(predictions);
        context.link.send(Outgoing::Upload(upload));
        Ok(())
    }

    /// Evaluates a chunk of the test set in the same way as a validation chunk.
    pub(crate) fn test(
        &self,
        context: &Context<'_>,
        chunk: &Chunk,
    ) -> Result<ValidationSum, TrainError> {
        let best = &self.replica;
        let mut batches = context.batches(best, vec![chunk.samples.clone()])?;
        let images = next_batch(&mut batches)?.images;
        // Small batches stay in a CPU's caches. But the batch size affects the last bits, so a ResNet
        // evaluates the whole chunk at once, as in its validation.
        let batch_size = if context.settings.training.model.is_resnet() {
            chunk.samples.len()
        } else {
            best.policy.padded_batch
        };
        Ok(ValidationSum {
            output_stats: self.output_stats.clone(),
            ..evaluate::evaluate(
                best,
                &context.data,
                chunk,
                &images,
                batch_size,
                self.stored.as_ref(),
            )?
        })
    }
}
