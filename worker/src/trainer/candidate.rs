//! Scores one candidate of `--model auto` by a cross-validated linear probe.
//!
//! The ranks share the forward pass and gather all features, and rank 0 fits the probe alone. The sample is small, and
//! this way the score does not depend on the number of ranks.

use std::ops::Range;
use std::time::Instant;

use models::Model;
use protocol::{Activity, Precision, ProbeModel, ProbeScore};
use tch::{Device, Kind, Tensor};
use worker_control::{Done, TrainError};

use super::context::Context;
use super::failure::{internal, loading};
use super::feature_cache::FeatureCache;
use super::frozen;
use super::group::RankHandle;
use super::replica::Replica;
use crate::probe::logistic::LinearProbe;

pub(super) fn probe(
    context: &Context<'_>,
    rank: &RankHandle,
    precision: Precision,
    order: &ProbeModel,
) -> Result<Done<Replica>, TrainError> {
    context.activity.enter(Activity::Forward);
    let Context { settings, data, .. } = context;
    let supervision = &data.supervision;
    let candidate = load(context, precision, order)?;
    let (features, seconds) = timed(candidate.device(), || {
        gather_features(context, rank, &candidate, &order.samples)
    })?;
    if rank.rank > 0 {
        return Ok(Done::Plain);
    }
    let subset = supervision.subset(&order.samples, settings.training.class_weights);
    let samples = data.subset_samples(&subset, &order.samples, features)?;
    let alone = |_: &mut Tensor| {
        context.activity.renew();
        Ok(())
    };
    let probe = LinearProbe::new(samples, subset.weights.len() as i64, &alone)?;
    let search = probe.cross_validate()?;
    Ok(Done::Probed(ProbeScore {
        loss: search.loss,
        metric: match settings.objective.has_classes() {
            true => search.accuracy,
            false => supervision.headline(&order.samples, &probe.out_of_fold(&search)),
        },
        seconds,
    }))
}

fn load(
    context: &Context<'_>,
    precision: Precision,
    order: &ProbeModel,
) -> Result<Replica, TrainError> {
    let unknown = || internal(format!("the model `{}` is not known", order.model));
    let mut settings = context.settings.clone();
    settings.training.model = Model::named(&order.model).ok_or_else(unknown)?;
    settings.training.freeze.clear();
    let mut candidate = Replica::new(&settings, 1, context.compute.device);
    candidate.compute_in(precision);
    let weights = context.pretrained(settings.training.model, &order.weights)?;
    candidate.load_pretrained(weights, &settings, &[])?;
    Ok(candidate)
}

/// Returns the features of all `samples` on every rank. In each round, every rank computes one batch into
/// a tensor that is zero elsewhere, so an all-reduce acts as an exact all-gather.
fn gather_features(
    context: &Context<'_>,
    rank: &RankHandle,
    candidate: &Replica,
    samples: &[u32],
) -> Result<Tensor, TrainError> {
    let batch = frozen::fixed_batch_size(candidate.device());
    let own = |round: &[u32]| -> Range<usize> {
        let start = |rank: u32| round.len().min(rank as usize * batch);
        start(rank.rank)..start(rank.rank + 1)
    };
    let rounds = samples.chunks(batch * rank.world_size as usize);
    let batches = rounds.clone().map(|round| round[own(round)].to_vec());
    let batches = batches.filter(|batch| !batch.is_empty()).collect();
    let mut batches = context.batches(candidate, batches)?;
    let ([weight, _], all_reduce) = (candidate.model.head(), rank.all_reduce());
    let mut gathered = Vec::new();
    for round in rounds {
        context.activity.enter(Activity::Forward);
        let rows = own(round);
        let mut all = Tensor::zeros(
            [round.len() as i64, weight.size()[1]],
            (Kind::Float, weight.device()),
        );
        if let Some(batch) = batches.next() {
            let (images, no_cache) = (batch.map_err(loading)?.images, &mut FeatureCache::default());
            let features = frozen::features(no_cache, candidate, &round[rows.clone()], &images)?;
            all.narrow(0, rows.start as i64, rows.len() as i64)
                .copy_(&features);
        }
        context.activity.enter(Activity::Backward);
        all_reduce(&mut all)?;
        gathered.push(all);
    }
    Ok(Tensor::cat(&gathered, 0))
}

/// Returns the result of `pass` and its seconds. A GPU runs it twice, because its first pass mostly loads kernels and
/// builds cuDNN's plans. Skipping the first batch would not do: with six GPUs, no rank has a second.
fn timed(
    device: Device,
    mut pass: impl FnMut() -> Result<Tensor, TrainError>,
) -> Result<(Tensor, f64), TrainError> {
    let mut measure = || {
        let started = Instant::now();
        let result = pass()?;
        // The copy waits for a GPU.
        drop(result.to_device(Device::Cpu));
        Ok((result, started.elapsed().as_secs_f64()))
    };
    if device.is_cuda() {
        drop(measure()?);
    }
    measure()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_of_a_gpu_excludes_its_first_pass() {
        for (device, passes) in [(Device::Cpu, 1), (Device::Cuda(0), 2)] {
            let mut ends = vec![Instant::now()];
            let pass = || {
                std::thread::sleep(std::time::Duration::from_millis(20));
                ends.push(Instant::now());
                Ok(Tensor::from(1.0))
            };
            let (_, seconds) = timed(device, pass).unwrap();
            assert_eq!(ends.len(), passes + 1);
            assert!((0.02..=ends[passes - 1].elapsed().as_secs_f64()).contains(&seconds));
        }
    }
}
