//! The trial of fine-tuning: a few epochs on a sample of the images, on one worker and without collectives.

use std::ops::Range;

use protocol::{Precision, TrialPlan, TrialScore};
use settings::training::{ClassWeights, Head};
use tch::Tensor;
use worker_control::{State as _, TrainError};
use worker_data::{Augmentation, Batch};

use super::Trial;
use super::throughput::Throughput;
use crate::model::no_grad;
use crate::objective::Loss;
use crate::probe::fixed_penalty;
use crate::probe::logistic::LinearProbe;
use crate::trainer::failure::{internal, loading};
use crate::trainer::head;
use crate::trainer::reduction::Reduction;
use crate::trainer::replica::Replica;
use crate::trainer::step::{self, Stepper};
use crate::trainer::step_graph::StepKind;

/// The batch size of a forward pass without gradients.
const BATCH: usize = 32;
/// The most attempts at the first step in fp16. Each halves the loss scale, from 65,536 down to 1.
const LOSS_SCALES: usize = 17;

impl Trial<'_> {
    pub(in crate::trainer) fn fine_tune(
        mut self,
        plan: &TrialPlan,
    ) -> Result<TrialScore, TrainError> {
        if self.settings.training.head != Head::Random {
            no_grad(|| self.fit_head())?;
        }
        let images_per_second = self.train(plan)?;
        let score = no_grad(|| self.validate(self.features(&self.setup.validation)?))?;
        Ok(TrialScore {
            images_per_second,
            ..score
        })
    }

    /// Returns the classifier's inputs for `samples`.
    fn features(&self, samples: &[u32]) -> Result<Tensor, TrainError> {
        let (batches, mut features) = (samples.chunks(BATCH).map(Vec::from), Vec::new());
        for batch in self.load(batches.collect(), Augmentation::NONE)? {
            self.proceed()?;
            let inputs = self
                .replica
                .forward_frozen(&batch.map_err(loading)?.images)?;
            features.push(self.replica.features(&inputs)?);
        }
        Tensor::f_cat(&features, 0).map_err(internal)
    }

    /// Fits the classifier with the solver that a run would use before it fine-tunes.
    fn fit_head(&self) -> Result<(), TrainError> {
        let train = &self.setup.train;
        let (_, samples) = self.labelled(train, self.features(train)?)?;
        let (classes, alone) = (self.replica.classes(), |_: &mut Tensor| self.proceed());
        let scale = head::scale(self.settings.training.head);
        self.set_head(if samples.elementwise.is_some() {
            LinearProbe::new(samples, classes, &alone)?.fit_scaled(scale)?
        } else {
            let (features, labels) = (&samples.features, &samples.labels);
            let width = features.size()[1];
            let inputs = Tensor::cat(&[features, &features.narrow(1, 0, 1).ones_like()], 1);
            let fitted = fixed_penalty::fit(&inputs, labels, classes, alone)? * scale;
            [fitted.narrow(1, 0, width), fitted.select(1, width)]
        });
        Ok(())
    }

    /// Trains all epochs of the plan, and returns the throughput.
    fn train(&mut self, plan: &TrialPlan) -> Result<f64, TrainError> {
        let mut stepper = Stepper::new(&self.settings);
        if self.context.compute.gpu().is_none() {
            // Every worker of the machine may be running a trial.
            let (micro_batches, sharing) = (&mut stepper.micro_batches, self.settings.neighbours);
            micro_batches.limit_to_free_memory(&self.settings, 0, Precision::Fp32, sharing);
        }
        // The first step is repeated until its gradients do not overflow. A short trial cannot spare the steps that a
        // run skips while it lowers the loss scale.
        let (mut attempts, mut throughput) = (LOSS_SCALES, Throughput::start());
        for (planned, epoch) in plan.epochs.iter().zip(1..) {
            let augmentation =
                Augmentation::new(&self.settings.training, self.settings.seed, epoch);
            let steps = planned.samples.chunks(plan.batch_size.max(1) as usize);
            // With mixup or CutMix, a batch starts with the partner of its first image.
            let with_partner = |batch: &[u32]| {
                let partner = batch.last().filter(|_| augmentation.mixes());
                partner.into_iter().chain(batch).copied().collect()
            };
            let batches = self.load(steps.clone().map(with_partner).collect(), augmentation)?;
            for ((batch, samples), factor) in batches.zip(steps).zip(&planned.lr_factors) {
                self.set_class_weights(&mut stepper.loss, samples)?;
                let lrs = Vec::from_iter(planned.lrs.iter().map(|lr| lr * factor));
                let mut batch = batch.map_err(loading)?;
                batch.keys = self
                    .settings
                    .sample_keys(epoch, samples, self.replica.device());
                self.step(
                    &batch,
                    &lrs,
                    &mut stepper,
                    std::mem::replace(&mut attempts, 1),
                )?;
                throughput.add(samples.len());
            }
            self.replica.next_epoch();
        }
        Ok(throughput.images_per_second())
    }

    fn set_class_weights(&self, criterion: &mut Loss, samples: &[u32]) -> Result<(), TrainError> {
        if self.settings.training.class_weights == ClassWeights::None {
            return Ok(());
        }
        let (weights, strata) = (&self.subset.weights, &self.subset.strata);
        let weight = |sample: &u32| weights.get(strata[*sample as usize] as usize);
        // Only cross-entropy divides by this sum.
        let sum = samples.iter().filter_map(weight).sum();
        let device = self.replica.device();
        let set = criterion.set_class_weights(weights, samples.len() as u32, sum, device);
        set.map_err(internal)
    }

    /// Trains on `batch`. If the optimizer skips the step, it is tried up to `attempts` times in all.
    fn step(
        &mut self,
        batch: &Batch,
        lrs: &[f64],
        stepper: &mut Stepper,
        attempts: usize,
    ) -> Result<(), TrainError> {
        self.proceed()?;
        let (replica, samples) = (&mut self.replica, batch.images.size()[0] as u32);
        let size = self.setup.image_size.into();
        let batch_norm = self.settings.training.batch_norm;
        let kind = StepKind::new(samples, samples, size, replica.frozen_stages(), batch_norm);
        replica.optimizer.set_rates(lrs, 1.0).map_err(internal)?;
        let loss = |criterion: &Loss, replica: &Replica, range: &Range<i64>| {
            let statistics = kind.statistics(range.start, None);
            step::loss(criterion, replica, batch.part(range), kind, statistics)
        };
        for remaining in (0..attempts).rev() {
            replica.begin_step(kind.saves_statistics(true));
            stepper.gradients(&mut Reduction::Alone, replica, kind, loss)?;
            if kind.is_ghost {
                replica.update_ghost_statistics(None, 1.0)?;
            }
            replica.optimizer.step(lrs).map_err(internal)?;
            if remaining == 0 || replica.optimizer.scaler.take_skipped_steps() == 0 {
                break;
            }
            replica.undo_step();
        }
        replica.end_step(kind.updates_statistics);
        Ok(())
    }
}
