//! The labels and the folds with which probes and trials are fitted to features.

use protocol::EpochPlan;
use protocol::groups::Blocks;
use tch::{Kind, Tensor};
use worker_control::TrainError;
use worker_data::Labels;

use super::Data;
use crate::objective::Subset;
use crate::probe::folds::{
    in_whole_groups, leave_one_group_out, scored_in_trial, stratified_folds, trial_folds,
};
use crate::probe::logistic::Samples;
use crate::probe::multilayer::HeldOut;
use crate::trainer::failure::internal;

impl Data {
    /// Returns for each sample the group that a fold must take as a whole.
    fn groups(&self) -> Vec<u32> {
        Blocks::of(&self.manifest.files, &self.duplicates).numbers
    }

    /// Returns for each of `samples` whether it is new to the backbone.
    pub(in crate::trainer) fn unseen(&self, samples: &[u32]) -> Vec<bool> {
        let is_unseen = |sample| self.fine_tuned.binary_search(sample).is_err();
        samples.iter().map(is_unseen).collect()
    }

    /// Returns those of the linear probe's `samples` that are new to the backbone, and whose group lies in one fold.
    pub(in crate::trainer) fn held_out_with_their_groups(&self, mut samples: Vec<u32>) -> Vec<u32> {
        samples.retain(|sample| self.fine_tuned.binary_search(sample).is_err());
        let (all, groups) = (&self.supervision, self.groups());
        let folds = stratified_folds(all.objective, &all.strata, &groups);
        in_whole_groups(samples, &groups, &folds)
    }

    /// Returns how a multilayer head cross-validates `samples`: it holds out one group at a time. A group that the linear
    /// probe's folds divide is divided in the same way.
    pub(in crate::trainer) fn multilayer_folds(&self, samples: &[u32]) -> Vec<HeldOut> {
        let (all, groups) = (&self.supervision, self.groups());
        let folds = stratified_folds(all.objective, &all.strata, &groups);
        let folds = select(&leave_one_group_out(&groups, &folds), samples);
        let held_out = |(fold, is_scored)| HeldOut { fold, is_scored };
        folds
            .into_iter()
            .zip(self.unseen(samples))
            .map(held_out)
            .collect()
    }

    /// Returns the linear probe's inputs for those of this rank's `samples` that could be decoded.
    pub(in crate::trainer) fn probe_samples(
        &self,
        plan: &EpochPlan,
        samples: &[u32],
        features: Tensor,
    ) -> Result<Samples, TrainError> {
        let (all, weights) = (&self.supervision, &plan.class_weights);
        let objective = all.objective;
        let (samples, features) = self.without_skipped(samples, features);
        let folds = stratified_folds(objective, &all.strata, &self.groups());
        let folds = select(&folds, &samples);
        let labels = all.labels.batch(&samples, |_| false).map_err(internal)?;
        let mut inputs = Samples::new(objective, features, &labels, &folds, weights);
        if let Some(soft_targets) = &all.soft_targets {
            let targets = soft_targets.batch(&samples, |_| false).map_err(internal)?;
            inputs = inputs
                .with_soft_targets(&targets)
                .with_weighted_probabilities(weights);
        }
        Ok(inputs.with_unseen(&self.unseen(&samples)))
    }

    /// Returns the linear probe's inputs for the `samples` of a trial. Their folds are drawn among them alone, because
    /// those of the whole data set would be unbalanced in a small sample.
    pub(in crate::trainer) fn subset_samples(
        &self,
        subset: &Subset,
        samples: &[u32],
        features: Tensor,
    ) -> Result<Samples, TrainError> {
        let (objective, weights) = (self.supervision.objective, &subset.weights);
        let strata = select(&subset.strata, samples);
        let groups = select(&self.groups(), samples);
        let folds = trial_folds(objective, &strata, &groups);
        let scored = scored_in_trial(self.unseen(samples), &groups, &folds);
        let labels = subset.labels.batch(samples, |_| false).map_err(internal)?;
        let inputs = Samples::new(objective, features, &labels, &folds, weights);
        Ok(inputs.with_unseen(&scored))
    }
}

/// Returns the `labels` of `samples` as float32 `[n, outputs]`, with a class as a one-hot row.
pub(in crate::trainer) fn multilayer_targets(
    labels: &Labels,
    samples: &[u32],
    outputs: i64,
) -> Result<Tensor, TrainError> {
    let targets = labels.batch(samples, |_| false).map_err(internal)?;
    Ok(match labels {
        Labels::Classes(_) => targets.one_hot(outputs).to_kind(Kind::Float),
        Labels::Targets(..) | Labels::Soft(..) => targets,
    })
}

fn select<T: Copy>(all: &[T], samples: &[u32]) -> Vec<T> {
    samples.iter().map(|sample| all[*sample as usize]).collect()
}
