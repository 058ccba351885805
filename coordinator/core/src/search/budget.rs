//! How much work `--recipe auto` may plan, and what a trial or a run costs.
//!
//! Work is counted in forward passes of MobileNetV3 on one image of 224 px. Without a time limit it is never
//! converted to seconds, so the choices do not depend on the speed or the number of the workers.

use super::{Backbone, Choice, Effort, Job, TimeLimit};
use crate::scaling::STEP;

/// The work per image of `--effort quick` on CPUs, a little more than three forward passes of ConvNeXt-T.
const CPU_WORK: f64 = 23.0;
/// The same on GPUs, which is enough to fine-tune ConvNeXt-T at 224 px for 15 epochs.
const GPU_WORK: f64 = 400.0;
/// On GPUs, a smaller data set gets the work of this many images.
const GPU_IMAGES: usize = 2000;

/// The work per parameter and step of the optimizer, the all-reduce and the checkpoints.
const UPDATE: f64 = 1.1e-6;

/// The seconds that a run takes to start its workers, save the weights and write the report.
pub const OVERHEAD: f64 = 12.0;
/// The share of the workers' time that they spend on computing.
const EFFICIENCY: f64 = 0.85;

#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct Budget {
    /// The work of all trials and of the first way to fine-tune. Within a time limit, it is that of all candidates.
    pub(super) total: f64,
    /// The work that still fits into a time limit, if there is one.
    pub(super) left: Option<f64>,
    /// The work that all workers together do in a second.
    pub(super) speed: f64,
}

impl Budget {
    /// Returns the budget of `job`, whose workers together do `peak_speed` work in a second of computing.
    pub(super) fn new(job: &Job, effort: Effort, peak_speed: f64) -> Self {
        let speed = peak_speed * EFFICIENCY;
        let within = |seconds: f64| (seconds - OVERHEAD).max(0.0) * speed;
        let images = job.train + job.validation;
        let quick = match job.on_gpu {
            true => GPU_WORK * images.max(GPU_IMAGES) as f64,
            false => CPU_WORK * images as f64,
        };
        let total = |time: TimeLimit| within(time.total.as_secs_f64());
        Self {
            total: job.time.map_or(effort.factor() * quick, total),
            left: job.time.map(|time| within(time.left.as_secs_f64())),
            speed,
        }
    }
}

/// Returns the seconds in which CPUs use up the normal budget for so many `images`, if they train a model at
/// `images_per_second`. Its forward pass has the work `forward`.
pub fn seconds_on_cpus(images: usize, forward: f64, images_per_second: f64) -> f64 {
    let work = Effort::Normal.factor() * CPU_WORK * images as f64;
    OVERHEAD + work / (images_per_second * STEP * forward)
}

impl Effort {
    /// Returns the work relative to that of `quick`.
    fn factor(self) -> f64 {
        match self {
            Self::Quick => 1.0,
            Self::Normal => 1.4,
            Self::Thorough => 7.0,
        }
    }
}

impl Backbone {
    /// Returns the work of a forward pass on one image of `size` pixels.
    pub fn forward(&self, size: u32) -> f64 {
        self.cost * (f64::from(size) / 224.0).powi(2)
    }

    /// Returns the work of training on one image of `size` pixels.
    pub(super) fn step(&self, size: u32) -> f64 {
        STEP * self.forward(size) + UPDATE * self.parameters as f64 / self.batch_size as f64
    }

    /// Returns the work of one pass over the images of `job`, as a linear probe needs it. The test set counts only
    /// towards a time limit, so that it changes no other choice.
    pub(super) fn pass(&self, job: &Job, size: u32) -> f64 {
        let test = job.time.map_or(0, |_| job.test);
        (job.train + job.validation + test) as f64 * self.forward(size)
    }

    /// Returns the work of one epoch of fine-tuning, including its validation.
    pub(super) fn epoch(&self, job: &Job, size: u32) -> f64 {
        job.train as f64 * self.step(size) + job.validation as f64 * self.forward(size)
    }

    /// Returns the work of training `choice` to the end.
    pub(super) fn work(&self, job: &Job, choice: &Choice) -> f64 {
        let epochs = choice.fine_tuning.map_or(0, |tuning| tuning.epochs);
        self.pass(job, choice.image_size.side())
            + f64::from(epochs) * self.epoch(job, choice.image_size.side())
    }

    /// Returns how many epochs of fine-tuning `work` pays for, after the pass that fits the head.
    pub(super) fn epochs(&self, work: f64, job: &Job, size: u32) -> u32 {
        // The cast saturates.
        ((work - self.pass(job, size)) / self.epoch(job, size)) as u32
    }
}
