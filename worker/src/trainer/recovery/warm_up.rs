//! The warm-up: a worker builds its model and runs one forward and backward pass before it joins a process
//! group. Other ranks then do not wait while it allocates memory, starts threads and loads kernels, and a
//! spare replaces a lost rank sooner.

use std::time::{Duration, Instant};

use protocol::Precision;
use tch::{Device, Kind, Tensor};
use worker_control::TrainError;

use super::form;
use crate::model::{Network, Statistics, no_grad};
use crate::trainer::context::Context;
use crate::trainer::failure::{catching, first_line, internal, weights_failure};
use crate::trainer::machine::device::kind_of;
use crate::trainer::replica::Replica;
use crate::trainer::setup::{MicroBatch, Settings};

/// The results of the warm-up: a model and an estimate of the step time.
#[derive(Default)]
pub(crate) struct WarmUp {
    done: bool,
    /// The warmed-up replica, whose state is still that of a new one.
    pub(crate) replica: Option<Replica>,
    /// The first step's expected duration, extrapolated from one sample. It is zero on a GPU, where the time does not
    /// scale with the batch size.
    pub(crate) step: Duration,
}

impl WarmUp {
    /// Warms up, unless that has been done. With `has_peers`, it also warms up NCCL.
    pub(crate) fn run(&mut self, context: &Context<'_>, has_peers: bool) {
        if std::mem::replace(&mut self.done, true) {
            return;
        }
        if let Err(reason) = catching(|| self.compute_once(context)) {
            tracing::debug!(%reason, "the warm-up failed: the first step will take longer");
        }
        if let (true, Some(device)) = (has_peers, context.compute.gpu()) {
            // NCCL cannot use the memory that libtorch has kept. A failing GPU is reported at the rendezvous.
            let _ = context.compute.empty_cache();
            context.activity.renew();
            if let Err(reason) = connect_alone(device) {
                tracing::debug!(%reason, "the NCCL warm-up failed: the first rendezvous will take longer");
            }
        }
    }

    /// Builds a replica and runs one batch through it, which on a CPU has one sample. Keeps the replica and the time if that succeeds.
    fn compute_once(&mut self, context: &Context<'_>) -> Result<(), TrainError> {
        let (settings, policy) = (context.settings, context.policy);
        let mut replica = form::create(context, None, false)?;
        // A batch that exhausts the memory must not make their check fail. The optimizer and validation compute in fp32.
        for kind in [kind_of(context.compute.precision(settings)), Kind::Float] {
            policy.kernels.of_gpu(kind);
        }
        // A GPU loads other kernels for each batch size. cuDNN's search is left to the first step, which gets more time.
        let samples = match settings.micro_batch {
            _ if !policy.is_asynchronous || policy.searches_convolutions => 1,
            MicroBatch::Auto => settings.slice,
            MicroBatch::Samples(most) => settings.slice.min(most),
        };
        let (input, started) = (
            settings.transform.preprocessing.input_shape(),
            Instant::now(),
        );
        compute(
            &mut replica,
            input.channels_last(samples.max(1).into()),
            context.compute.precision(settings),
        )?;
        if !policy.is_asynchronous {
            self.step = started.elapsed().saturating_mul(settings.slice);
        }
        self.replica = Some(replica);
        Ok(())
    }
}

/// Passes one image through an exported model on the CPU, so that one that does not fit the settings fails before any
/// image is decoded.
pub(crate) fn check_exported(settings: &Settings) -> Result<(), TrainError> {
    let (model, input) = (
        settings.training.model,
        settings.transform.preprocessing.input_shape(),
    );
    if model.graph().is_none() {
        return Ok(());
    }
    let network = Network::new(model, input, 1, Device::Cpu, 0);
    let image =
        Tensor::zeros(input.channels_last(1), (Kind::Float, Device::Cpu)).permute([0, 3, 1, 2]);
    let logits = no_grad(|| network.forward(&image, Statistics::Running));
    let unfit = |error| weights_failure(format!("{} at {} px: {error}", model.title(), input.size));
    logits.map(drop).map_err(first_line).map_err(unfit)
}

/// Creates and drops an NCCL group of one rank. NCCL loads its kernels for the first group, which can take a
/// minute.
fn connect_alone(device: u32) -> Result<(), c10d::Error> {
    let store = c10d::Store::in_memory()?;
    let options = c10d::GroupOptions::new(c10d::Backend::Nccl { device });
    c10d::ProcessGroup::new(&store, "alone", 0, 1, &options).map(drop)
}

/// Runs a forward and a backward pass without changing the replica's state.
fn compute(replica: &mut Replica, shape: [i64; 4], precision: Precision) -> Result<(), TrainError> {
    let before = replica.precision();
    replica.compute_in(precision);
    replica.expect_shapes(false);
    let options = (replica.image_kind(), replica.device());
    let images = Tensor::f_zeros(shape, options).map_err(internal)?;
    let inputs = replica.forward_frozen(&images.permute([0, 3, 1, 2]))?;
    let logits = replica.logits(&inputs, Statistics::Running, None)?;
    let sum = logits.f_sum(Kind::Float).map_err(internal)?;
    sum.f_backward().map_err(internal)?;
    replica.optimizer.clear_grad().map_err(internal)?;
    replica.compute_in(before);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::trainer::all_reduce::reduction::tests::settings;

    #[test]
    fn a_replica_is_as_fresh_after_it() {
        let mut replica = Replica::new(&settings(), 3, Device::Cpu);
        let fresh = replica.checksum().unwrap();
        compute(&mut replica, [1, 48, 48, 3], Precision::Bf16).unwrap();
        assert_eq!(replica.checksum().unwrap(), fresh);
        assert_eq!(replica.precision(), Precision::Fp32);
        let mut parameters = replica.optimizer.trained().iter();
        assert!(parameters.all(|parameter| !parameter.grad().defined()));
    }
}
