//! How much work the search may plan, and what a trial or a run costs.
//!
//! Work is counted in forward passes of MobileNetV3 on one image of 224 px. Without a time limit it is never
//! converted to seconds, so the choices do not depend on the speed or the number of the workers.

use super::{Backbone, Job, TimeLimit};

/// The work per image on CPUs, a little more than three forward passes of ConvNeXt-T. It keeps a run within the CPU
/// time of the two PyTorch scripts of `make recipes`.
const CPU_WORK: f64 = 23.0;
/// On CPUs, the trials of a larger data set get the work of this many images, since their sample grows no further.
const CPU_TRIAL_IMAGES: usize = 3000;
/// The work per image on GPUs, which is enough to fine-tune ConvNeXt-T at 224 px for 15 epochs.
const GPU_WORK: f64 = 400.0;
/// On GPUs, a smaller data set gets the work of this many images.
const GPU_IMAGES: usize = 2000;

/// The shares of the work for training, and for each of the two kinds of trials.
const TRAINING: f64 = 0.72;
const TRIALS: f64 = 0.15;

/// The work of a training step, relative to a forward pass.
const STEP: f64 = 2.4;
/// The work per parameter and step of the optimizer, the all-reduce and the checkpoints.
const UPDATE: f64 = 1.1e-6;

/// The seconds of a time limit that are set aside to start workers, save weights and write the report.
const OVERHEAD: f64 = 12.0;
/// The share of the workers' time that they spend on computing.
const EFFICIENCY: f64 = 0.85;

#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct Budget {
    /// The work of fine-tuning, for which the trials plan.
    pub(super) training: f64,
    /// The work of a linear probe on all images.
    pub(super) probe: f64,
    /// The work of all fine-tuning trials, and also that of the trials that compare linear probes.
    pub(super) trials: f64,
    /// The work that still fits into a time limit. It is infinite without one.
    pub(super) left: f64,
    /// Whether the evaluation of the test set counts as work, as it does towards a time limit.
    counts_test: bool,
}

impl Budget {
    /// Returns the budget of a run without a time limit.
    pub(super) fn unlimited(job: &Job) -> Self {
        let images = job.train + job.validation;
        let (work, images, of_trials) = match job.on_gpu {
            true => (GPU_WORK, images.max(GPU_IMAGES), usize::MAX),
            false => (CPU_WORK, images, CPU_TRIAL_IMAGES),
        };
        Self {
            training: TRAINING * work * images as f64,
            probe: f64::INFINITY,
            trials: TRIALS * work * images.min(of_trials) as f64,
            left: f64::INFINITY,
            counts_test: false,
        }
    }

    /// Returns the budget within a time limit, for workers that each do `speed` work per second.
    pub(super) fn within(time: TimeLimit, speed: f64) -> Self {
        let workers = time.workers as f64;
        let of_one = |seconds: f64| (seconds - OVERHEAD).max(0.0) * speed * EFFICIENCY;
        let total = of_one(time.total.as_secs_f64());
        Self {
            training: TRAINING * total * workers,
            probe: TRAINING * total * workers,
            // Trials wait for each other's results, so more workers hardly shorten them.
            trials: TRIALS * total,
            left: of_one(time.left.as_secs_f64()) * workers,
            counts_test: true,
        }
    }

    /// Returns the work of a run that fits a linear probe.
    pub(super) fn of_probe(&self, job: &Job, backbone: &Backbone, size: u32) -> f64 {
        let test = if self.counts_test { job.test } else { 0 };
        (job.train + job.validation + test) as f64 * backbone.forward(size)
    }

    /// Returns how many epochs of fine-tuning `work` pays for, after the passes that fit the head and evaluate the
    /// test set.
    pub(super) fn epochs(&self, work: f64, job: &Job, backbone: &Backbone, size: u32) -> u32 {
        let epoch =
            job.train as f64 * backbone.step(size) + job.validation as f64 * backbone.forward(size);
        // The cast saturates.
        ((work - self.of_probe(job, backbone, size)) / epoch) as u32
    }
}

impl Backbone {
    /// Returns the work of a forward pass on one image of `size` pixels.
    pub(super) fn forward(&self, size: u32) -> f64 {
        self.cost * (f64::from(size) / 224.0).powi(2)
    }

    /// Returns the work of training on one image of `size` pixels.
    pub(super) fn step(&self, size: u32) -> f64 {
        STEP * self.forward(size) + UPDATE * self.parameters as f64 / self.batch_size as f64
    }
}
