//! The linear probe of `--head probe`, which is the first epoch of a run.
//!
//! Before the first step, all ranks compute the features of their samples and fit the classifier together. The steps
//! then change no weight and only compute the training loss. So the epoch is granted, recovered, validated and saved
//! like any other, and early stopping compares the fine-tuned epochs with it.
//!
//! With `--refit`, a second classifier is fitted to the validation images too, with the same L2 penalty. The replica
//! keeps it beside the first, so that it survives a failure like the rest of the state.

use std::time::Instant;

use protocol::{Activity, EpochPlan, Phases};
use settings::training::Head;
use tch::Tensor;
use worker_control::{State as _, Stepped, TrainError};

use super::evaluate::samples_of;
use super::failure::{internal, loading};
use super::{Worker, frozen};
use crate::model::no_grad;
use crate::probe::logistic::LinearProbe;

/// The number of validation images whose features a rank computes between two collectives.
const VALIDATION_BATCH: usize = 16;

impl Worker<'_> {
    pub(super) fn is_probe_epoch(&self, plan: &EpochPlan) -> bool {
        plan.epoch == 1 && self.settings.training.head == Head::Probe
    }

    pub(super) fn probe_step(
        &mut self,
        plan: &EpochPlan,
        index: usize,
    ) -> Result<Stepped, TrainError> {
        if (plan.completed, index) == (0, 0) {
            no_grad(|| self.fit_probe(plan))?;
        }
        let (started, all_reduce) = (Instant::now(), self.all_reduce());
        self.activity.enter(Activity::Forward);
        let (Some(epoch), Some(replica)) = (&mut self.epoch, self.control.state_mut()) else {
            return Err(internal("a step without an epoch or a state"));
        };
        let batch = epoch.next_batch()?;
        let features = match (epoch.features.get(index), &epoch.unchanged) {
            (Some(features), _) => features.shallow_clone(),
            (None, Some(steps)) => frozen::features(
                &mut self.feature_cache,
                replica,
                &steps[index],
                &batch.images,
            )?,
            (None, None) => return Err(internal("a linear probe of augmented images")),
        };
        let (local, global) = (plan.local_counts[index], plan.global_counts[index]);
        // A rank without samples has a placeholder image, which must not count.
        let share = f64::from(local.min(1)) / f64::from(global);
        let logits = no_grad(|| replica.model.classify(&features));
        let mut loss = self.loss.part(&logits, &batch.labels, share).view([1]);
        self.activity.enter(Activity::Backward);
        all_reduce(&mut loss)?;
        let mean_loss = loss.double_value(&[0]);
        replica.end_step(false);
        replica.add_loss(mean_loss, global);
        self.activity.at(plan.generation, replica.position());
        let seconds = started.elapsed().as_secs_f64();
        Ok(Stepped {
            loss_sum: mean_loss * f64::from(local),
            micro_batch: local.max(1),
            seconds,
            phases: Phases {
                forward_backward: seconds,
                ..Phases::default()
            },
        })
    }

    fn fit_probe(&mut self, plan: &EpochPlan) -> Result<(), TrainError> {
        let features = self.features_of_steps(plan, frozen::features)?;
        let own = (features.iter().zip(&plan.local_counts))
            .map(|(of, count)| of.narrow(0, 0, (*count).into()));
        let own = Tensor::cat(&own.collect::<Vec<_>>(), 0);
        let mut samples = plan.samples[..own.size()[0] as usize].to_vec();
        let (all_reduce, classes) = (self.all_reduce(), self.state()?.classes());
        let training = self
            .data
            .probe_samples(plan, &samples, own.shallow_clone())?;
        let regression = LinearProbe::new(training, classes, &all_reduce)?;
        let search = regression.cross_validate()?;
        tracing::info!(
            c = search.inverse_penalty,
            loss = search.loss,
            accuracy = self
                .settings
                .objective
                .has_classes()
                .then_some(search.accuracy),
            "cross-validated the linear probe"
        );
        let head = regression.fit(&search)?;
        if self.settings.training.refit {
            let validation = samples_of(&plan.validation);
            let mut all = vec![own];
            all.extend(self.validation_features(&validation)?);
            samples.extend(validation);
            let all = self
                .data
                .probe_samples(plan, &samples, Tensor::cat(&all, 0))?;
            let refitted = LinearProbe::new(all, classes, &all_reduce)?.fit(&search)?;
            self.state()?.refitted_head = Some(self.of_rank_0(refitted)?);
        }
        if let Some(epoch) = &mut self.epoch {
            epoch.features = features;
        }
        self.set_head(plan, head)
    }

    /// Computes the features of this rank's validation `samples`, batch by batch. The ranks have different numbers
    /// of them, and meet after each batch until all are done, so that none exceeds the collective timeout.
    fn validation_features(&mut self, samples: &[u32]) -> Result<Vec<Tensor>, TrainError> {
        let lists = samples.chunks(VALIDATION_BATCH);
        let mut batches = self
            .batches(lists.clone().map(Vec::from).collect())?
            .zip(lists);
        let (mut features, all_reduce) = (Vec::new(), self.all_reduce());
        let replica = self.control.state();
        let replica = replica.ok_or_else(|| internal("a head without a state"))?;
        loop {
            self.activity.enter(Activity::Forward);
            let next = batches.next();
            let mut busy_ranks =
                Tensor::from_slice(&[i64::from(next.is_some())]).to_device(replica.device());
            if let Some((batch, samples)) = next {
                let (cache, images) = (&mut self.feature_cache, batch.map_err(loading)?.images);
                features.push(frozen::features(cache, replica, samples, &images)?);
            }
            all_reduce(&mut busy_ranks)?;
            if busy_ranks.int64_value(&[0]) == 0 {
                return Ok(features);
            }
        }
    }
}
