//! Initializes the classifier by logistic regression on the pretrained features of the training images. One forward
//! pass replaces the epochs in which a random classifier would disturb the backbone.
//!
//! `--head fitted` and `soft` use a fixed L2 penalty. The objectives without classes cross-validate it instead, as does
//! the linear [`probe`] of `--head probe`. The [`multilayer`] head is a ridge regression.

mod multilayer;
pub(super) mod out_of_fold;
mod probe;

use std::cell::Cell;
use std::time::Instant;

use protocol::{EpochPlan, Grouping};
use settings::training::Head;
use tch::{Kind, Tensor};
use worker_control::TrainError;
use worker_data::Labels;

use super::all_reduce::group::RankHandle;
use super::context::Context;
use super::data::feature_cache::FeatureCache;
use super::data::frozen;
use super::failure::{collective, internal, loading};
use super::link::Outgoing;
use super::machine::threads::PULSE;
use super::replica::Replica;
use super::step::epoch::batches;
use super::validation::precise_batch_norm::PreciseBatchNorm;
use crate::model::no_grad;
use crate::objective::class_weights;
use crate::probe::fixed_penalty::{Problem, with_ones};
use crate::probe::logistic::LinearProbe;

/// The factor by which [`Head::Soft`] scales the logits.
const SOFT: f64 = 0.3;

/// A fit of the classifier before the first step of a run. All ranks take part, each with its shard of the first epoch.
pub(super) struct HeadFit<'a> {
    pub(super) context: &'a Context<'a>,
    pub(super) plan: &'a EpochPlan,
    pub(super) rank: &'a RankHandle,
    pub(super) replica: &'a mut Replica,
    pub(super) cache: &'a mut FeatureCache,
}

impl<'a> HeadFit<'a> {
    /// Returns the all-reduce for the work after the last batch. It notices an abort even without peers, and keeps telling
    /// the coordinator that the fit goes on, which a stop therefore does not wait for.
    fn all_reduce(&self) -> impl Fn(&mut Tensor) -> Result<(), TrainError> + use<'a> {
        let (context, rank) = (self.context, self.rank);
        let (last, reported) = (
            steps_of_head(self.plan).saturating_sub(1),
            Cell::new(Instant::now()),
        );
        move |sum| {
            context.proceed()?;
            if rank.rank == 0 && reported.get().elapsed() >= PULSE {
                reported.set(Instant::now());
                context.link.send(Outgoing::Preparing(last as u32));
            }
            rank.all_reduce()(sum)
        }
    }

    /// Fits the rows of the classes whose weights are zero.
    pub(super) fn fit_empty_rows(mut self, kind: Head) -> Result<(), TrainError> {
        let (plan, data, all_reduce) = (self.plan, &self.context.data, self.all_reduce());
        let [weight, bias] = self.replica.model.head();
        let per_class = weight.count_nonzero(1);
        let kept = match per_class.count_nonzero(None).int64_value(&[]) {
            0 => None,
            all if all == bias.size()[0] => return Ok(()),
            _ => Some(Tensor::cat(&[&weight, &bias.unsqueeze(1)], 1)),
        };
        // Rows of a classifier from an earlier run suit that run's running statistics.
        if kept.is_none() && self.context.settings.training.adapts_statistics() {
            self.adapt_statistics()?;
        }
        // New rows are fitted to the scale of the kept ones.
        let scale = if kept.is_some() { 1.0 } else { scale(kind) };
        let steps = no_grad(|| {
            self.features_of_steps(|cache, replica, samples, images| {
                replica.features(&frozen::outputs(cache, replica, samples, images)?)
            })
        })?;
        let inputs = self.without_placeholders(steps.iter().map(with_ones));
        let samples = &plan.samples[..inputs.size()[0] as usize];
        let features = weight.size()[1];
        if let Labels::Targets(..) = data.supervision.labels {
            let samples = data.probe_samples(plan, samples, inputs.narrow(1, 0, features))?;
            let [new_weight, new_bias] = no_grad(|| {
                LinearProbe::new(samples, bias.size()[0], &all_reduce)?.fit_scaled(scale)
            })?;
            let is_kept = per_class.ne(0);
            return self.set_head([
                weight.where_self(&is_kept.unsqueeze(1), &new_weight),
                bias.where_self(&is_kept, &new_bias),
            ]);
        }
        let (samples, inputs) = data.without_skipped(samples, inputs);
        let labels = data.supervision.labels.batch(&samples, |_| false);
        let on = inputs.device();
        let labels = labels.map_err(internal)?.to_device(on);
        let weights = class_weights(&plan.class_weights, on);
        let problem = Problem {
            inputs: &inputs,
            labels: &labels,
            classes: bias.size()[0],
            sample_weights: weights.map(|weights| weights.index_select(0, &labels)),
            kept,
        };
        let fitted = no_grad(|| problem.solve(&all_reduce))? * scale;
        self.set_head([fitted.narrow(1, 0, features), fitted.select(1, features)])
    }

    /// Sets BatchNorm's running statistics to those of the training images, so that the features of the fit are those
    /// that the steps will see. The result does not depend on the running statistics, so a fit can start again.
    fn adapt_statistics(&mut self) -> Result<(), TrainError> {
        let samples = &self.plan.adaptation_samples;
        let mut pass = PreciseBatchNorm::over(self.context, self.replica, samples)?;
        let all_reduce = self.rank.all_reduce();
        for index in 0..Grouping::GHOST.count(samples.len()) {
            self.report_fitting(0);
            self.context.proceed()?;
            pass.add_group(self.context, self.replica, self.cache, index)?;
            // This acts as a barrier, as in `features_of_steps`.
            all_reduce(&mut Tensor::zeros(1, (Kind::Float, self.replica.device())))?;
        }
        let statistics = self.replica.adopt_recomputed_statistics();
        self.broadcast(&statistics)
    }

    /// Concatenates the rows of this rank's samples from all `steps`.
    pub(super) fn without_placeholders(&self, steps: impl Iterator<Item = Tensor>) -> Tensor {
        let steps = steps.zip(&self.plan.local_counts);
        let rows = steps.map(|(rows, count)| rows.narrow(0, 0, (*count).into()));
        Tensor::cat(&Vec::from_iter(rows), 0)
    }

    /// Overwrites `tensors` with rank 0's. Each rank's own result can differ in the last bits between processor types.
    fn broadcast(&self, tensors: &[Tensor]) -> Result<(), TrainError> {
        if let Some(group) = self.rank.group() {
            group.broadcast(tensors, 0).map_err(collective)?;
            group.confirm().map_err(collective)?;
        }
        Ok(())
    }

    /// Returns rank 0's fitted weight and bias.
    pub(super) fn of_rank_0(&self, fitted: [Tensor; 2]) -> Result<[Tensor; 2], TrainError> {
        let fitted = fitted.map(|part| part.contiguous());
        self.broadcast(&fitted)?;
        Ok(fitted)
    }

    /// Copies rank 0's fitted weight and bias into every rank's classifier.
    pub(super) fn set_head(&self, fitted: [Tensor; 2]) -> Result<(), TrainError> {
        let fitted = self.of_rank_0(fitted)?;
        for (mut own, fitted) in self.replica.model.head().into_iter().zip(&fitted) {
            own.copy_(fitted);
        }
        self.report_fitting(steps_of_head(self.plan));
        self.replica.restart_ema()
    }

    fn report_fitting(&self, batches: usize) {
        if self.rank.rank == 0 {
            self.context.link.send(Outgoing::Preparing(batches as u32));
        }
    }

    /// Computes the `features` of this rank's samples for each step that the classifier is fitted to. A step
    /// without samples yields the features of one placeholder image.
    pub(super) fn features_of_steps(
        &mut self,
        features: impl Fn(&mut FeatureCache, &Replica, &[u32], &Tensor) -> Result<Tensor, TrainError>,
    ) -> Result<Vec<Tensor>, TrainError> {
        // cuDNN keeps its first plan for a shape, which a training step may share.
        self.replica.expect_shapes(true);
        let mut samples = batches(self.plan, false);
        samples.truncate(steps_of_head(self.plan));
        // All ranks join the same number of steps.
        let global = self.plan.global_counts.first().copied().unwrap_or(1);
        let slice = global.div_ceil(self.rank.world_size).max(1) as usize;
        let joined = samples.chunks((self.replica.policy.inference_batch / slice).max(1));
        let (mut steps, all_reduce) = (Vec::new(), self.rank.all_reduce());
        let lists = joined.clone().map(<[_]>::concat).collect();
        for (batch, own) in self.context.batches(self.replica, lists)?.zip(joined) {
            self.report_fitting(steps.len());
            self.context.proceed()?;
            let batch = batch.map_err(loading)?;
            let rows = features(self.cache, self.replica, &own.concat(), &batch.images)?;
            let sizes = Vec::from_iter(own.iter().map(|step| step.len() as i64));
            steps.extend(rows.split_with_sizes(sizes, 0));
            // This acts as a barrier. A rank that ran far ahead would otherwise exceed the collective
            // timeout.
            all_reduce(&mut batch.labels.zeros_like().narrow(0, 0, 1))?;
        }
        Ok(steps)
    }
}

/// Returns the factor by which a head of this kind scales the logits of its fit.
pub(super) fn scale(kind: Head) -> f64 {
    if kind == Head::Soft { SOFT } else { 1.0 }
}

fn steps_of_head(plan: &EpochPlan) -> usize {
    let batch = plan.global_counts.first().copied().unwrap_or_default();
    protocol::steps_of_head(plan.global_counts.len(), batch as usize)
}
