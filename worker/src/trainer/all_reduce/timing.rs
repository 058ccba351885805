//! Times the all-reduce, and training steps without it. The steps train a replica of their own on synthetic images.

use std::ops::Range;
use std::time::Instant;

use protocol::{Activity, Link, Precision, StepSeconds, Timing, TimingPlan};
use tch::{Device, Kind, Tensor};
use worker_control::TrainError;
use worker_data::{Augmentation, Batch};

use super::group::RankHandle;
use super::reduction::Reduction;
use crate::model::no_grad;
use crate::trainer::context::Context;
use crate::trainer::failure::{catching, check_gpu, collective, device, internal};
use crate::trainer::link::SharedInbox;
use crate::trainer::replica::Replica;
use crate::trainer::setup::Settings;
use crate::trainer::step::Stepper;
use crate::trainer::step::graph::{FIRST_REPLAYED_STEP, StepKind};

/// The sizes of the timed all-reduces, as powers of two of the number of floats: from 512 KiB to 32 MiB.
const LINK_SIZES: Range<u32> = 17..24;
/// An all-reduce is long enough to give the bandwidth if it takes these seconds, and this multiple of the latency.
const ENOUGH_SECONDS: f64 = 0.1;
const ENOUGH_LATENCIES: f64 = 5.0;

/// A CPU's time per image hardly falls once a batch has this many pixels, within these numbers of images. The time of a
/// larger batch is extrapolated.
const SATURATING_PIXELS: u32 = 32 * 96 * 96;
const SATURATING_BATCH: [u32; 2] = [4, 32];
/// Steps are repeated at least twice, and then until they have taken these seconds or reached this number.
const STEP_SECONDS: f64 = 1.0;
const MAX_STEPS: usize = 15;

/// Carries out `plan`. A step that cannot be timed, as for lack of memory, is left unmeasured.
pub(crate) fn time(
    context: &mut Context<'_>,
    inbox: &SharedInbox,
    rank: &RankHandle,
    precision: Precision,
    plan: &TimingPlan,
) -> Result<Timing, TrainError> {
    context.activity.enter(Activity::Forming);
    let mut timing = Timing::default();
    if plan.slice > 0 {
        timing.link = link(rank, context.compute.device)?;
    }
    let threads = context.compute.threads as u32;
    let timed = catching(|| {
        let mut bench = Bench::new(context, inbox, precision, plan)?;
        let trained = bench.replica.optimizer.trained().iter();
        timing.gradient_bytes = trained.map(|parameter| 4 * parameter.numel() as u64).sum();
        timing.slice = bench.time(plan.slice)?;
        context.compute.use_threads(if plan.batch > 0 {
            plan.threads
        } else {
            threads
        });
        timing.batch = bench.time(plan.batch)?;
        Ok(())
    });
    context.compute.use_threads(threads);
    match timed {
        Ok(()) => {}
        Err(cancelled @ (TrainError::Collective(_) | TrainError::NcclTimeout(_))) => {
            return Err(cancelled);
        }
        Err(reason) => {
            check_gpu(context.compute.gpu())?;
            tracing::warn!(%reason, "cannot time a training step");
        }
    }
    // The image cache and the feature cache go by the GPU's free memory.
    context.compute.empty_cache()?;
    Ok(timing)
}

/// Times all-reduces of growing sizes, together with all other ranks.
fn link(rank: &RankHandle, device: Device) -> Result<Link, TrainError> {
    let all_reduce = rank.all_reduce();
    // It returns the mean over the ranks, so that all of them stop at the same size.
    let seconds_for = |floats: i64| -> Result<f64, TrainError> {
        let mut payload = Tensor::f_zeros([floats], (Kind::Float, device)).map_err(internal)?;
        let started = Instant::now();
        all_reduce(&mut payload)?;
        let mut seconds = Tensor::from_slice(&[started.elapsed().as_secs_f64()]).to_device(device);
        all_reduce(&mut seconds)?;
        Ok(seconds.double_value(&[0]) / f64::from(rank.world_size))
    };
    // The first all-reduce also waits for the other ranks to arrive.
    seconds_for(1)?;
    let mut link = Link {
        latency: seconds_for(1)?.min(seconds_for(1)?),
        bytes_per_second: 0.0,
    };
    for floats in LINK_SIZES.map(|exponent| 1_i64 << exponent) {
        let seconds = seconds_for(floats)?;
        link.bytes_per_second = 4.0 * floats as f64 / (seconds - link.latency).max(seconds / 2.0);
        if seconds >= ENOUGH_SECONDS.max(ENOUGH_LATENCIES * link.latency) {
            break;
        }
    }
    Ok(link)
}

/// Returns the step of median duration. The fastest would flatter one worker, because a run's throughput includes its
/// slow steps too. Of two steps it takes the faster, because the first also allocates memory.
fn median(mut steps: Vec<StepSeconds>) -> StepSeconds {
    steps.sort_by(|one, other| one.total().total_cmp(&other.total()));
    steps[(steps.len() - 1) / 2]
}

/// A replica with random weights, and what else its steps need.
struct Bench<'a> {
    inbox: &'a SharedInbox,
    settings: Settings,
    replica: Replica,
    stepper: Stepper,
    gpu: Option<u32>,
    is_warm: bool,
}

impl<'a> Bench<'a> {
    fn new(
        context: &Context<'_>,
        inbox: &'a SharedInbox,
        precision: Precision,
        plan: &TimingPlan,
    ) -> Result<Self, TrainError> {
        let mut settings = context.settings.clone();
        if !plan.training.is_empty() {
            settings.training = settings::read(plan.training.clone()).map_err(internal)?;
            settings.transform.preprocessing.image_size = plan.image_size;
        }
        let (classes, gpu) = (context.data.manifest.classes.len(), context.compute.gpu());
        let mut replica = Replica::new(&settings, classes, context.compute.device);
        replica.compute_in(precision);
        let rate = |is_trained: &bool| if *is_trained { 1e-6 } else { 0.0 };
        let rates = Vec::from_iter(plan.trained_groups.iter().map(rate));
        replica.optimizer.set_rates(&rates, 1.0).map_err(internal)?;
        let mut stepper = Stepper::new(&settings);
        if !replica.policy.has_own_memory {
            let frozen = settings.training.stages_without_gradients(1);
            stepper.micro_batches.limit_to_free_memory(
                &settings,
                frozen,
                precision,
                settings.neighbours,
            );
        }
        replica.expect_shapes(true);
        Ok(Self {
            inbox,
            settings,
            replica,
            stepper,
            gpu,
            is_warm: false,
        })
    }

    /// Returns the median time of several steps on `samples` images.
    fn time(&mut self, samples: u32) -> Result<StepSeconds, TrainError> {
        if samples == 0 {
            return Ok(StepSeconds::default());
        }
        let timed = if self.replica.policy.is_asynchronous {
            samples
        } else {
            let [least, most] = SATURATING_BATCH;
            samples.min(
                (SATURATING_PIXELS / self.settings.transform.size().area() as u32)
                    .clamp(least, most),
            )
        };
        let batch = self.batch(timed)?;
        if self.replica.policy.is_asynchronous {
            (1..FIRST_REPLAYED_STEP).try_for_each(|_| self.step(&batch).map(drop))?;
        } else if !std::mem::replace(&mut self.is_warm, true) {
            self.step(&batch.part(&(0..1)))?;
        }
        let (started, mut steps) = (Instant::now(), Vec::new());
        while steps.len() < 2
            || steps.len() < MAX_STEPS && started.elapsed().as_secs_f64() < STEP_SECONDS
        {
            steps.push(self.step(&batch)?);
        }
        let typical = median(steps);
        Ok(StepSeconds {
            passes: typical.passes * f64::from(samples) / f64::from(timed),
            update: typical.update,
        })
    }

    /// Whether a worker that trains alone reads the outputs of the frozen stages from its feature cache.
    fn is_cached(&self) -> bool {
        self.replica.frozen_stages() > 0
            && !Augmentation::new(&self.settings.training, 0, 1).is_some()
    }

    fn batch(&self, samples: u32) -> Result<Batch, TrainError> {
        let (count, device) = (i64::from(samples), self.replica.device());
        let shape = self
            .settings
            .transform
            .preprocessing
            .input_shape()
            .channels_last(count);
        let values = Tensor::f_arange(shape.iter().product::<i64>(), (Kind::Float, device))
            .map_err(internal)?
            .sin();
        let images = values
            .to_kind(self.replica.image_kind())
            .view(shape)
            .permute([0, 3, 1, 2]);
        Ok(Batch {
            images: match self.is_cached() {
                true => no_grad(|| self.replica.forward_frozen(&images))?,
                false => images,
            },
            labels: Tensor::zeros([count], (Kind::Int64, device)),
            keys: self
                .settings
                .sample_keys(1, &Vec::from_iter(0..samples), device),
        })
    }

    /// Fails like an aborted collective if the coordinator has ended the generation.
    fn step(&mut self, batch: &Batch) -> Result<StepSeconds, TrainError> {
        if self.inbox.is_cancelled() {
            return Err(collective("the timing was cancelled"));
        }

        let (samples, width) = (
            batch.labels.size()[0] as u32,
            i64::from(self.settings.transform.size().width),
        );
        let (frozen, batch_norm) = (
            self.replica.frozen_stages(),
            self.settings.training.batch_norm,
        );
        let kind = StepKind {
            is_cached: self.is_cached(),
            ..StepKind::new(samples, samples, width, frozen, batch_norm)
        };
        let (gpu, started) = (self.gpu, Instant::now());
        let elapsed = || -> Result<f64, TrainError> {
            gpu.map(cuda::synchronize).transpose().map_err(device)?;
            Ok(started.elapsed().as_secs_f64())
        };
        let (stepper, replica) = (&mut self.stepper, &mut self.replica);
        let batch = stepper.graph.begin(kind, gpu, batch.share())?;
        stepper.gradients(&mut Reduction::Alone, replica, kind, |_, replica, range| {
            let logits = crate::trainer::step::logits(
                replica,
                batch.part(range),
                kind,
                kind.statistics(range.start, None),
            )?;
            logits.f_mean(Kind::Float).map_err(internal)
        })?;
        let passes = elapsed()?;
        stepper
            .graph
            .update(|| crate::trainer::step::update(replica, true))?;
        Ok(StepSeconds {
            passes,
            update: elapsed()? - passes,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn neither_a_lucky_step_nor_a_slow_first_one_decides_the_time() {
        let step = |passes| StepSeconds {
            passes,
            update: 0.5,
        };
        assert_eq!(
            median([9.0, 2.0, 1.0, 2.1, 2.2].map(step).into()),
            step(2.1)
        );
        assert_eq!(median([9.0, 2.0].map(step).into()), step(2.0));
    }
}
