//! The head of `--head multilayer`, which is the only epoch of its run. That epoch proceeds like the [`probe`](super::probe)'s.
//!
//! The ranks share the forward pass, and all gather its results in the order of the global batches. Each then fits the
//! same head, so their number affects the result only by rounding. Meanwhile they ask each other who is still busy, so that
//! no collective has to wait for a slow rank's computation.

use std::collections::HashMap;

use models::Readout;
use tch::{Device, Tensor};
use worker_control::TrainError;

use super::{HeadFit, out_of_fold, steps_of_head};
use crate::probe::multilayer::{Fitted, MultilayerFit, Problem, Proceed};
use crate::trainer::all_reduce::group::RankHandle;
use crate::trainer::data::{frozen, multilayer_targets};
use crate::trainer::failure::{internal, loading};
use crate::trainer::machine::threads::attended;
use crate::trainer::step::epoch::batches;
use crate::trainer::validation::evaluate::samples_of;

/// The number of validation images whose features a rank computes between two collectives.
const VALIDATION_BATCH: usize = 16;

impl HeadFit<'_> {
    /// Fits the multilayer head. Returns its outputs for this rank's batch in each step that it was fitted to.
    pub(crate) fn fit_multilayer(mut self) -> Result<Vec<Tensor>, TrainError> {
        let (context, plan, rank) = (self.context, self.plan, self.rank);
        let device = self.replica.device();
        let fit = MultilayerFit::new(self.replica.model.feature_groups());
        let mut steps = batches(plan, false);
        steps.truncate(steps_of_head(plan));
        let own = (steps.iter().zip(&plan.local_counts))
            .map(|(batch, count)| batch[..*count as usize].to_vec());
        let (fit, mut samples) = self.add_batches(fit, own.collect(), true)?;
        let (fit, fitted) = self.solve(fit, &samples)?;
        let Fitted {
            head,
            outputs,
            out_of_fold,
        } = fitted;
        if let Some(table) = &mut self.replica.out_of_fold {
            let own = if rank.rank == 0 { &samples[..] } else { &[] };
            out_of_fold::gather(table, own, || out_of_fold, device, &rank.all_reduce())?;
        }
        let rows: HashMap<u32, i64> = samples.iter().copied().zip(0..).collect();
        let of_step = |batch: &Vec<u32>| {
            // The loss ignores an image without a row, which is a placeholder or could not be decoded.
            let rows = batch.iter().map(|sample| *rows.get(sample).unwrap_or(&0));
            let rows = Tensor::from_slice(&Vec::from_iter(rows));
            outputs.index_select(0, &rows).to_device(device)
        };
        let outputs = steps.iter().map(of_step).collect();
        let on_device = |head: [Tensor; 2]| head.map(|part| part.to_device(device));
        if context.settings.training.refit {
            let lists = self.validation_batches()?;
            let (fit, added) = self.add_batches(fit, lists, false)?;
            samples.extend(added);
            let (_, refitted) = self.solve(fit, &samples)?;
            self.replica.refitted_head = Some(self.of_rank_0(on_device(refitted.head))?);
        }
        self.set_head(on_device(head))?;
        Ok(outputs)
    }

    /// Runs a long computation on every rank, and returns once the slowest is done.
    fn on_all_ranks<T: Send + 'static>(
        &self,
        work: impl FnOnce(Proceed<'_>) -> Result<T, TrainError> + Send + 'static,
    ) -> Result<T, TrainError> {
        let (all_reduce, device) = (self.all_reduce(), self.replica.device());
        attended(self.context.compute.threads, work, |is_done| {
            let mut busy_ranks = Tensor::from_slice(&[i64::from(!is_done)]).to_device(device);
            all_reduce(&mut busy_ranks)?;
            Ok(busy_ranks.int64_value(&[0]) == 0)
        })
    }

    /// Fits a head to the `samples` that `fit` has so far.
    fn solve(
        &self,
        fit: MultilayerFit,
        samples: &[u32],
    ) -> Result<(MultilayerFit, Fitted), TrainError> {
        let folds = self.context.data.multilayer_folds(samples);
        let (objective, weights) = (
            self.context.settings.objective,
            self.plan.class_weights.clone(),
        );
        self.on_all_ranks(move |proceed| {
            let problem = Problem {
                objective,
                class_weights: &weights,
            };
            let fitted = fit.fit(problem, &folds, proceed)?;
            Ok((fit, fitted))
        })
    }

    /// Adds the images of all ranks to `fit`, and returns them too, without those that cannot be decoded. Every rank has the
    /// same number of `lists`, of which some may be empty.
    fn add_batches(
        &mut self,
        mut fit: MultilayerFit,
        lists: Vec<Vec<u32>>,
        are_steps: bool,
    ) -> Result<(MultilayerFit, Vec<u32>), TrainError> {
        let (context, replica, data) = (self.context, &*self.replica, &self.context.data);
        let labels = (data.supervision.soft_targets.as_ref()).unwrap_or(&data.supervision.labels);
        let or_placeholder = |list: &Vec<u32>| match list.is_empty() {
            true => vec![0],
            false => list.clone(),
        };
        let loaded = Vec::from_iter(lists.iter().map(or_placeholder));
        let mut added = Vec::new();
        for (index, batch) in context.batches(replica, loaded.clone())?.enumerate() {
            self.report_fitting(if are_steps {
                index
            } else {
                steps_of_head(self.plan) - 1
            });
            context.proceed()?;
            let images = batch.map_err(loading)?.images;
            let features = frozen::features(self.cache, replica, &loaded[index], &images)?;
            let features = features.to_device(Device::Cpu);
            let own = features.narrow(0, 0, lists[index].len() as i64);
            let (own, features) = data.without_skipped(&lists[index], own);
            let samples = gather_samples(self.rank, &own, replica.device())?;
            let rows = gather(self.rank, &fit.encode(&features), replica.device())?;
            let targets = multilayer_targets(labels, &samples, replica.classes())?;
            if fit.spans_with(samples.len()) {
                fit = self
                    .on_all_ranks(move |proceed| fit.add(&rows, &targets, proceed).map(|()| fit))?;
            } else {
                fit.add(&rows, &targets, &|| Ok(()))?;
            }
            added.extend(samples);
        }
        Ok((fit, added))
    }

    /// Divides the validation images anew, so that the ranks' batches add up to the same order for any number of ranks.
    fn validation_batches(&self) -> Result<Vec<Vec<u32>>, TrainError> {
        let own = samples_of(&self.plan.validation);
        let mut all = gather_samples(self.rank, &own, self.replica.device())?;
        all.sort_unstable();
        let stride = all.len().div_ceil(Readout::MAX_REFITTED_IMAGES).max(1);
        let all = Vec::from_iter(all.into_iter().step_by(stride));
        let own = |round: &[u32]| {
            let own = round.chunks(VALIDATION_BATCH).nth(self.rank.rank as usize);
            own.unwrap_or_default().to_vec()
        };
        let rounds = all.chunks(VALIDATION_BATCH * self.rank.world_size as usize);
        Ok(rounds.map(own).collect())
    }
}

/// Concatenates the `rows` of all ranks, which are in host memory. Each rank fills its part of a tensor that is zero
/// elsewhere, so an all-reduce on `device` acts as an exact all-gather.
fn gather(rank: &RankHandle, rows: &Tensor, device: Device) -> Result<Tensor, TrainError> {
    if rank.is_alone() {
        return Ok(rows.shallow_clone());
    }
    let sum = |own: Tensor| {
        let mut sum = own.to_device(device);
        rank.all_reduce()(&mut sum).map(|()| sum.to_device(Device::Cpu))
    };
    let (own, (count, width)) = (rank.rank as usize, rows.size2().map_err(internal)?);
    let mut counts = vec![0; rank.world_size as usize];
    counts[own] = count;
    let counts = Vec::<i64>::try_from(sum(Tensor::from_slice(&counts))?).map_err(internal)?;
    let all = Tensor::zeros([counts.iter().sum(), width], (rows.kind(), Device::Cpu));
    all.narrow(0, counts[..own].iter().sum(), count).copy_(rows);
    if all.numel() == 0 { Ok(all) } else { sum(all) }
}

fn gather_samples(rank: &RankHandle, own: &[u32], device: Device) -> Result<Vec<u32>, TrainError> {
    let own = Tensor::from_slice(&Vec::from_iter(own.iter().copied().map(i64::from)));
    let all = gather(rank, &own.unsqueeze(1), device)?;
    let all = Vec::<i64>::try_from(all.squeeze_dim(1)).map_err(internal)?;
    Ok(all.into_iter().map(|sample| sample as u32).collect())
}
