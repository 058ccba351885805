//! The work after training, with the best weights: sample predictions and the evaluation of the test set.

use protocol::{Activity, Chunk, ValidationSum};
use worker_control::TrainError;

use super::failure::{internal, loading};
use super::link::{Download, Outgoing, Upload};
use super::{Worker, best, evaluate, frozen, predict};

impl Worker<'_> {
    pub(super) fn predict(&mut self, samples: &[u32]) -> Result<(), TrainError> {
        self.load_best()?;
        // The samples are validation images, to which a refitted head has been fitted.
        let validated = self
            .control
            .state()
            .filter(|state| state.is_probe_before_refit());
        let best = validated.or(self.best.as_ref());
        let best = best.ok_or_else(|| internal("predictions without weights"))?;
        let stats = self
            .best
            .as_ref()
            .map_or(&[][..], |best| &best.output_stats);
        let predictions = predict::predict(
            best,
            &self.data.cache,
            samples,
            &self.data.supervision,
            stats,
        )?;
        self.link
            .send(Outgoing::Upload(Upload::Predictions(predictions)));
        Ok(())
    }

    /// Evaluates a chunk of the test set with the best weights, in the same way as a validation chunk.
    pub(super) fn test(&mut self, chunk: &Chunk) -> Result<ValidationSum, TrainError> {
        self.activity.enter(Activity::Validation);
        self.load_best()?;
        let mut batches = self.batches(vec![chunk.samples.clone()])?;
        let batch = batches
            .next()
            .ok_or_else(|| internal("a test without images"))?;
        let best = self.best.as_ref();
        let best = best.ok_or_else(|| internal("a test without weights"))?;
        // Small batches stay in a CPU's caches. But the batch size affects the last bits, so a ResNet
        // evaluates the whole chunk at once, as in its validation.
        let batch_size = if self.settings.training.model.is_resnet() {
            chunk.samples.len()
        } else {
            frozen::fixed_batch_size(best.device())
        };
        let batch = batch.map_err(loading)?;
        let labels = evaluate::labels_of(&chunk.samples, &self.data.supervision, &self.data.cache)?;
        let sum = evaluate::evaluate(
            best,
            (&batch.images, &labels),
            batch_size,
            chunk,
            &self.data.supervision,
        )?;
        Ok(ValidationSum {
            output_stats: best.output_stats.clone(),
            ..sum
        })
    }

    /// Downloads the best weights into a separate replica, which leaves the training state intact. A worker
    /// without a training state evaluates in fp32.
    fn load_best(&mut self) -> Result<(), TrainError> {
        if self.best.is_none() {
            let mut best = self.create(false)?;
            if let Some(state) = self.control.state() {
                best.compute_in(state.precision());
            }
            best.output_stats = best::load(
                &mut best.model,
                &self.fetch(Download::Best)?,
                &self.data.supervision,
            )?;
            self.best = Some(best);
        }
        Ok(())
    }
}
