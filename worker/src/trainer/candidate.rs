//! Scores one candidate of `--model auto` by a cross-validated linear probe.
//!
//! The ranks share the forward pass and gather all features, and rank 0 fits the probe alone. The sample is small, and
//! this way the score does not depend on the number of ranks.

use std::ops::Range;
use std::time::Instant;

use models::Model;
use protocol::{Activity, ProbeModel, ProbeScore};
use settings::training::ClassWeights;
use tch::{Kind, Tensor};
use worker_control::{Done, TrainError};

use super::failure::{internal, loading};
use super::feature_cache::FeatureCache;
use super::logistic::{Regression, Samples, balanced_weights, stratified_folds};
use super::replica::Replica;
use super::{Worker, frozen};

impl Worker<'_> {
    pub(super) fn probe_candidate(
        &mut self,
        order: &ProbeModel,
    ) -> Result<Done<Replica>, TrainError> {
        self.activity.enter(Activity::Forward);
        let candidate = self.load_candidate(order)?;
        let started = Instant::now();
        let features = self.gather_features(&candidate, &order.samples)?;
        let seconds = started.elapsed().as_secs_f64();
        if self.rank.as_ref().is_some_and(|rank| rank.rank > 0) {
            return Ok(Done::Plain);
        }
        let (labels, classes) = dense(
            order
                .samples
                .iter()
                .map(|sample| self.labels[*sample as usize]),
        );
        let device = features.device();
        let indices: Vec<i64> = labels.iter().map(|label| i64::from(*label)).collect();
        let weights = match self.settings.training.class_weights {
            ClassWeights::Balanced => balanced_weights(&labels, classes as usize),
            ClassWeights::None => vec![1.0; labels.len()],
        };
        let samples = Samples {
            weights: Tensor::from_slice(&weights).to_device(device),
            folds: Tensor::from_slice(&stratified_folds(&labels)).to_device(device),
            labels: Tensor::from_slice(&indices).to_device(device),
            features,
        };
        let alone = |_: &mut Tensor| {
            self.activity.renew();
            Ok(())
        };
        let search = Regression::new(samples, classes, &alone)?.cross_validate()?;
        Ok(Done::Probed(ProbeScore {
            loss: search.loss,
            accuracy: search.accuracy,
            seconds,
        }))
    }

    fn load_candidate(&mut self, order: &ProbeModel) -> Result<Replica, TrainError> {
        let unknown = || internal(format!("the model `{}` is not known", order.model));
        let mut settings = self.settings.clone();
        settings.training.model = Model::named(&order.model).ok_or_else(unknown)?;
        settings.training.freeze.clear();
        let mut candidate = Replica::new(&settings, 1, self.compute.device);
        candidate.compute_in(self.state()?.precision());
        let weights = self.pretrained(settings.training.model, &order.weights)?;
        candidate.load_pretrained(weights, &settings.training, &[])?;
        Ok(candidate)
    }

    /// Returns the features of all `samples` on every rank. In each round, every rank computes one batch into
    /// a tensor that is zero elsewhere, so an all-reduce acts as an exact all-gather.
    fn gather_features(&self, candidate: &Replica, samples: &[u32]) -> Result<Tensor, TrainError> {
        let rank = self
            .rank
            .as_ref()
            .ok_or_else(|| internal("a probe without a group"))?;
        let batch = frozen::fixed_batch_size(candidate.device());
        let own = |round: &[u32]| -> Range<usize> {
            let start = |rank: u32| round.len().min(rank as usize * batch);
            start(rank.rank)..start(rank.rank + 1)
        };
        let rounds = samples.chunks(batch * rank.world_size as usize);
        let batches = rounds.clone().map(|round| round[own(round)].to_vec());
        let mut batches = self.batches(batches.filter(|batch| !batch.is_empty()).collect())?;
        let ([weight, _], all_reduce) = (candidate.model.head(), self.all_reduce());
        let mut gathered = Vec::new();
        for round in rounds {
            self.activity.enter(Activity::Forward);
            let rows = own(round);
            let mut all = Tensor::zeros(
                [round.len() as i64, weight.size()[1]],
                (Kind::Float, weight.device()),
            );
            if let Some(batch) = batches.next() {
                let (images, no_cache) =
                    (batch.map_err(loading)?.images, &mut FeatureCache::default());
                let features =
                    frozen::features(no_cache, candidate, &round[rows.clone()], &images)?;
                all.narrow(0, rows.start as i64, rows.len() as i64)
                    .copy_(&features);
            }
            self.activity.enter(Activity::Backward);
            all_reduce(&mut all)?;
            gathered.push(all);
        }
        Ok(Tensor::cat(&gathered, 0))
    }
}

/// Renumbers labels from 0 without gaps, as the sample may lack classes. Also returns the number of classes.
pub(super) fn dense(labels: impl Iterator<Item = u32> + Clone) -> (Vec<u32>, i64) {
    let mut classes: Vec<u32> = labels.clone().collect();
    classes.sort_unstable();
    classes.dedup();
    let index = |label| classes.partition_point(|class| *class < label) as u32;
    (labels.map(index).collect(), classes.len() as i64)
}
