//! The last preparation of a worker: it makes its model, and computes with it once. Memory, threads and
//! kernels are then no longer new to it when it joins a group, and no other rank waits for them. A spare
//! takes the place of a lost rank sooner.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::{Duration, Instant};

use protocol::Precision;
use tch::{Kind, Tensor};
use worker_control::TrainError;

use super::Worker;
use super::failure::{internal, panicked};
use super::replica::Replica;
use crate::model::Statistics;

/// What is done once does not depend on their number.
const SAMPLES: i64 = 1;

/// The model that a worker makes ahead.
#[derive(Default)]
pub(super) struct WarmUp {
    done: bool,
    /// As fresh as if it had not been used.
    replica: Option<Replica>,
    /// Expected of the first step.
    step: Duration,
}

impl WarmUp {
    pub(super) fn take(&mut self) -> Option<Replica> {
        self.replica.take()
    }

    /// How long the first step may take, by what one sample took; zero on a GPU, which computes many
    /// samples in the same time.
    pub(super) fn step(&self) -> Duration {
        self.step
    }
}

impl Worker<'_> {
    /// Once, unless the worker has a state already. With peers, it will join groups.
    pub(super) fn warm_up(&mut self, has_peers: bool) {
        if self.warm_up.done || self.control.state().is_some() {
            return;
        }
        let computed = catch_unwind(AssertUnwindSafe(|| self.compute_once()));
        let computed = computed.unwrap_or_else(|panic| Err(panicked(panic.as_ref())));
        if let Err(reason) = &computed {
            tracing::debug!(%reason, "the first step will take longer");
        }
        let (replica, sample) = computed.ok().unzip();
        let sample = sample.filter(|_| self.compute.gpu().is_none());
        self.warm_up = WarmUp {
            done: true,
            replica,
            step: sample
                .unwrap_or_default()
                .saturating_mul(self.settings.slice),
        };
        if let (true, Some(device)) = (has_peers, self.compute.gpu()) {
            self.activity.renew();
            if let Err(reason) = connect_alone(device) {
                tracing::debug!(%reason, "the first group will take longer");
            }
        }
    }

    /// The model, and how long it took for a sample.
    fn compute_once(&mut self) -> Result<(Replica, Duration), TrainError> {
        let mut replica = self.create(false)?;
        let precision = self
            .settings
            .precision
            .unwrap_or(if self.compute.native_bf16 {
                Precision::Bf16
            } else {
                Precision::Fp32
            });
        let started = Instant::now();
        compute(&mut replica, self.settings.transform.size, precision)?;
        Ok((replica, started.elapsed()))
    }
}

/// Makes a group of one rank. With its first group, NCCL loads its kernels, which has taken a minute on
/// some machines.
fn connect_alone(device: u32) -> Result<(), c10d::Error> {
    let (store, _) = c10d::Store::serve("127.0.0.1")?;
    let options = c10d::GroupOptions::new(c10d::Backend::Nccl { device });
    c10d::ProcessGroup::new(&store, "alone", 0, 1, &options).map(drop)
}

/// A forward and a backward pass, which leave nothing behind.
fn compute(replica: &mut Replica, size: u32, precision: Precision) -> Result<(), TrainError> {
    let before = replica.precision();
    replica.compute_in(precision);
    let size = i64::from(size);
    let options = (replica.image_kind(), replica.device());
    let images = Tensor::f_zeros([SAMPLES, size, size, 3], options).map_err(internal)?;
    let inputs = replica.forward_frozen(&images.permute([0, 3, 1, 2]))?;
    let logits = replica.logits(&inputs, Statistics::Running)?;
    let sum = logits.f_sum(Kind::Float).map_err(internal)?;
    sum.f_backward().map_err(internal)?;
    replica.optimizer.clear_grad().map_err(internal)?;
    replica.compute_in(before);
    Ok(())
}

#[cfg(test)]
mod tests {
    use tch::Device;

    use super::*;
    use crate::trainer::reduction::tests::settings;

    #[test]
    fn a_replica_is_as_fresh_after_it() {
        let mut replica = Replica::new(&settings(), 3, Device::Cpu);
        let fresh = replica.checksum(true).unwrap();
        compute(&mut replica, 48, Precision::Bf16).unwrap();
        assert_eq!(replica.checksum(true).unwrap(), fresh);
        assert_eq!(replica.precision(), Precision::Fp32);
        let mut parameters = replica.optimizer.trained().iter();
        assert!(parameters.all(|parameter| !parameter.grad().defined()));
    }
}
