//! The linear probe of `--head probe`, which is the first epoch of a run.
//!
//! Before the first step, all ranks compute the features of their samples and fit the classifier together. The steps
//! then change no weight and only compute the training loss. So the epoch is granted, recovered, validated and saved
//! like any other, and early stopping compares the fine-tuned epochs with it.
//!
//! With `--refit`, a second classifier is fitted to the validation images too, with the same L2 penalty. The replica
//! keeps it beside the first, so that it survives a failure like the rest of the state.

use tch::Tensor;
use worker_control::TrainError;

use super::{HeadFit, out_of_fold};
use crate::probe::logistic::LinearProbe;
use crate::trainer::data::frozen;
use crate::trainer::failure::loading;
use crate::trainer::validation::evaluate::samples_of;

/// The number of validation images whose features a rank computes between two collectives.
const VALIDATION_BATCH: usize = 16;

impl HeadFit<'_> {
    /// Fits the linear probe, and returns the features that it was fitted to, by step.
    pub(crate) fn fit_probe(mut self) -> Result<Vec<Tensor>, TrainError> {
        let (plan, data, settings) = (self.plan, &self.context.data, self.context.settings);
        let features = self.features_of_steps(frozen::features)?;
        let own = self.without_placeholders(features.iter().map(Tensor::shallow_clone));
        let mut samples = plan.samples[..own.size()[0] as usize].to_vec();
        let (all_reduce, classes) = (self.all_reduce(), self.replica.classes());
        let training = data.probe_samples(plan, &samples, own.shallow_clone())?;
        let regression = LinearProbe::new(training, classes, &all_reduce)?;
        let search = regression.cross_validate()?;
        tracing::info!(
            c = search.inverse_penalty,
            loss = search.loss,
            "cross-validated the linear probe"
        );
        let device = self.replica.device();
        if let Some(table) = &mut self.replica.out_of_fold {
            let sound = Vec::from_iter(
                samples
                    .iter()
                    .copied()
                    .filter(|sample| !data.cache.is_bad(*sample)),
            );
            out_of_fold::gather(
                table,
                &sound,
                || regression.out_of_fold(&search),
                device,
                &all_reduce,
            )?;
        }
        let head = regression.fit(&search)?;
        if settings.training.refit {
            let validation = samples_of(&plan.validation);
            let mut all = vec![own];
            all.extend(self.validation_features(&validation)?);
            samples.extend(validation);
            let all = data.probe_samples(plan, &samples, Tensor::cat(&all, 0))?;
            let refitted = LinearProbe::new(all, classes, &all_reduce)?.fit(&search)?;
            self.replica.refitted_head = Some(self.of_rank_0(refitted)?);
        }
        self.set_head(head)?;
        Ok(features)
    }

    /// Computes the features of this rank's validation `samples`, batch by batch. The ranks have different numbers
    /// of them, and meet after each batch until all are done, so that none exceeds the collective timeout.
    fn validation_features(&mut self, samples: &[u32]) -> Result<Vec<Tensor>, TrainError> {
        let lists = samples.chunks(VALIDATION_BATCH);
        let (context, replica) = (self.context, &*self.replica);
        let batches = context.batches(replica, lists.clone().map(Vec::from).collect())?;
        let mut batches = batches.zip(lists);
        let (mut features, all_reduce) = (Vec::new(), self.all_reduce());
        loop {
            let next = batches.next();
            let mut busy_ranks =
                Tensor::from_slice(&[i64::from(next.is_some())]).to_device(replica.device());
            if let Some((batch, samples)) = next {
                let images = batch.map_err(loading)?.images;
                features.push(frozen::features(self.cache, replica, samples, &images)?);
            }
            all_reduce(&mut busy_ranks)?;
            if busy_ranks.int64_value(&[0]) == 0 {
                return Ok(features);
            }
        }
    }
}
