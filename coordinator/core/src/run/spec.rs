//! The settings that determine the behavior of the state machine.

use std::time::Duration;

use scoring::MinRecall;

use crate::budget::Budget;
use crate::demands;
use crate::early_stopping::Rule;
use crate::event::{DataError, Objective, Precision};
use crate::scaling::{Exchange, ExchangeConstraints};
use crate::schedule::Schedule;
use crate::search::Space;
use crate::split::{Division, DivisionSetting, UsedImages};

/// The interval between checkpoints, in addition to the checkpoint after each epoch.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Cadence {
    EpochsOnly,
    /// Like `EpochsOnly`, but if saving is costly, every second epoch saves nothing, and neither does the last but one.
    Adaptive,
    Steps(u32),
    Seconds(f64),
}

/// The rule for refusing workers from a host that keeps losing them. It does not apply to local workers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Quarantine {
    /// The number of lost workers that triggers the quarantine, at least 1.
    pub losses: u32,
    /// The time window in which the losses must occur. Each loss counts for this long.
    pub within: Duration,
}

/// Precise BN: the ranks recompute BatchNorm's statistics before they validate an epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PreciseBatchNorm {
    /// The largest number of training images that they use.
    pub images: usize,
    /// The epochs before this one keep the statistics of the initial weights.
    pub first_epoch: u32,
}

/// The part of a job that a run performs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    Whole,
    /// The run ends once it has split the data set, for the candidates of a sweep.
    Split,
    /// The run is a candidate of a study. It leaves the test set alone, and fails at once if its model does not load or
    /// does not fit into memory.
    Candidate,
}

/// What a run whose ranks are on several machines does about their network.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum NetworkTiming {
    /// It times the network before it trains, and reports which settings would be faster.
    Report,
    /// Unless it has trained already, it only times the network, and ends with a choice within these constraints. On one
    /// machine, it ends without one.
    Choose(ExchangeConstraints),
    /// An earlier run of the job has timed it, and perhaps the images per second of one worker on this run's steps.
    Done { one_worker: Option<f64> },
}

#[derive(Debug, Clone, PartialEq)]
pub struct RunSpec {
    pub scope: Scope,
    /// The number of workers to wait for before training starts.
    pub workers: usize,
    /// The number of processes that the launcher starts: `workers` plus `spares`, or 0 if workers are
    /// external.
    pub local_ranks: u32,
    /// The minimum number of workers with which training continues.
    pub min_workers: usize,
    /// The maximum world size.
    pub max_workers: usize,
    /// The number of additional workers that stand by to replace a lost worker.
    pub spares: usize,
    /// The time to wait for missing external workers before training starts, or `None` for no limit.
    pub start_timeout: Option<Duration>,
    /// The time to wait for a lost worker's replacement before training continues with fewer workers.
    pub rejoin_timeout: Duration,
    /// The time for which a worker that has lost the coordinator tries to reconnect.
    pub hold_timeout: Duration,
    /// The rule for quarantining hosts, or `None` to disable it.
    pub quarantine: Option<Quarantine>,
    /// The maximum number of consecutive restarts of a local worker that completes no step.
    pub max_restarts: u32,
    /// The minimum time without progress before a worker is replaced. See [`Limits`](super::Limits).
    pub stall_timeout: Duration,
    pub checkpoints: Cadence,
    /// The time in which a run ends after an interrupt. It is also the minimum of all timeouts after training.
    pub grace: Duration,
    /// The global batch size: the number of samples in one step, over all ranks.
    pub global_batch: usize,
    /// The unit in which a batch is sharded over the ranks: single samples, or the groups of ghost BatchNorm.
    pub grouping: protocol::Grouping,
    /// The method and fractions of the split, unless the data set defines its own.
    pub division: Division,
    /// The split settings that the user gave explicitly, which conflict with a split that the data set
    /// defines.
    pub division_asked: Vec<DivisionSetting>,
    /// The images of the runs that trained the initial weights. They keep their sets in the split.
    pub inherited: UsedImages,
    /// Whether the run is a fold of a cross-validation. Any of its epochs may be pooled, so each keeps its outputs.
    pub is_fold: bool,
    /// The number of images at the end of a student's file list that have only pseudo-labels.
    pub unlabelled: usize,
    /// Whether faster ranks may get larger slices of the global batch.
    pub balance: bool,
    pub exchange: Exchange,
    pub network: NetworkTiming,
    /// Whether the steps of all epochs cost the same. Unfreezing and progressive resizing change their cost.
    pub has_uniform_steps: bool,
    pub objective: Objective,
    /// Whether the training loss uses balanced class weights.
    pub balance_classes: bool,
    pub precise_batch_norm: Option<PreciseBatchNorm>,
    /// The flips that the run uses only if they turn no class into another.
    pub optional_flips: Vec<crate::split::Flip>,
    pub validation_chunk: usize,
    /// The seed of the split, the shuffling and the weight initialization.
    pub seed: u64,
    /// The search space of `--recipe auto` or `--model auto`. If there is one, the run ends with a choice from it, and
    /// trains nothing.
    pub search: Option<Space>,
    pub schedule: Schedule,
    /// The maximum number of epochs, and the time limit.
    pub budget: Budget,
    /// The early stopping rule.
    pub stopping: Rule,
    /// The metric that chooses the best epoch, unless the loss does.
    pub metric: Option<scoring::Metric>,
    /// Without a metric, whether the best epoch is chosen by the validation loss after temperature scaling. Label
    /// smoothing inflates the plain loss.
    pub compares_calibrated_loss: bool,
    /// The names of classes or labels, each with the recall that its threshold has to reach.
    pub min_recall: Vec<(String, f64)>,
    /// The classes, labels or targets that `--required-score` names.
    pub limited_outputs: Vec<String>,
    /// Whether a file that cannot be decoded fails the run, instead of being skipped.
    pub strict_data: bool,
    /// The number of images from which the run streams, instead of decoding all of them before it starts.
    pub streams_from: usize,
    /// The training precision. `None` selects the fastest that every rank supports natively.
    pub precision: Option<Precision>,
    /// The number of CPU threads per worker. With `None`, the workers of a host divide its processors.
    pub threads_per_worker: Option<u32>,
    /// The most threads that a worker gets by that division. The workers of other candidates need the rest.
    pub max_threads: u32,
}

impl RunSpec {
    /// Returns the total number of workers that the run expects, including the spares.
    pub fn wanted(&self) -> usize {
        self.workers + self.spares
    }

    /// Resolves the names of `--min-recall` to their indices in `classes`. Fails if that setting or `--required-score`
    /// has an unknown name.
    pub fn min_recall_among(&self, classes: &[String]) -> Result<Vec<MinRecall>, DataError> {
        for name in &self.limited_outputs {
            demands::output("--required-score", name, classes)?;
        }
        demands::recalls(&self.min_recall, classes)
    }

    /// Fails if too few images will choose a threshold of `--min-recall`. `positives` returns the training and the
    /// validation images of a class or label that are new to the backbone, and the data set has so many `files`.
    pub fn check_min_recall(
        &self,
        classes: &[String],
        files: usize,
        positives: impl Fn(u32) -> [usize; 2],
    ) -> Result<(), DataError> {
        // A run that only splits or searches may lead to a linear probe. The run that trains checks again.
        let may_probe = self.search.is_some()
            || self.scope == Scope::Split
            || self.schedule.probes_first && self.budget.epochs == 1 && self.unlabelled == 0;
        let counts_train = may_probe && files < self.streams_from;
        let check = |demand: MinRecall| {
            demands::check_images(demand, classes, positives(demand.output), counts_train)
        };
        self.min_recall_among(classes)?
            .into_iter()
            .try_for_each(check)
    }
}
