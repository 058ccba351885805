//! The phases of a run, and the state that belongs to each.

use std::collections::BTreeMap;

use super::Now;
use super::parts::TestSet;
use crate::WorkerId;
use crate::event::{Origin, Position, StopReason, Timing, WaitReason};
use crate::schedule::GroupLrs;
use crate::search::Trial;

/// The current phase of a run. See the diagram in [`super`].
#[derive(Debug)]
pub(super) enum Phase {
    /// Workers join, and report their data and devices.
    Gathering,
    /// Workers decode the images.
    Preparing,
    /// No generation is active, and the members of the next are being chosen.
    Assembling(Assembling),
    /// The members of a generation form its process group.
    Forming(Forming),
    /// Ranks time the steps of a global batch of this size.
    Timing {
        batch: usize,
        answers: BTreeMap<WorkerId, Option<Timing>>,
    },
    /// The ranks of a generation run trials together. This is the one that is running.
    Searching(Option<Trial>),
    /// A generation trains and validates an epoch.
    Training(Training),
    Finishing(Finishing),
    Closed,
}

impl Phase {
    /// Returns whether a generation is active, so that its ranks depend on each other.
    pub(super) fn has_generation(&self) -> bool {
        matches!(
            self,
            Self::Forming(_) | Self::Timing { .. } | Self::Searching(_) | Self::Training(_)
        )
    }
}

/// The state between generations, while the members leave the old process group and others may join.
#[derive(Debug)]
pub(super) struct Assembling {
    /// The time at which the last generation was aborted.
    pub(super) since: Now,
    /// The number of lost external workers that may still be restarted.
    pub(super) absent: usize,
    /// Whether the group broke by itself, so that the links are to be checked once all ranks have left it.
    pub(super) doubts_links: bool,
    /// The state of the search for a checkpoint to continue from.
    pub(super) checkpoint: CheckpointLookup,
    /// The last reason for waiting that was reported to the observers.
    pub(super) waiting: Option<WaitReason>,
}

/// The state of a search for a checkpoint in the run directory.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum CheckpointLookup {
    NotYet,
    /// The search was requested, and its result is pending.
    Asked,
    /// The position of the newest valid checkpoint, if there is one.
    Found(Option<Position>),
}

/// The state of a generation during the rendezvous of its process group.
#[derive(Debug, Clone, Copy)]
pub(super) struct Forming {
    /// The origin of the generation's initial training state.
    pub(super) origin: Origin,
    /// The rank that broadcasts its state to the other ranks.
    pub(super) source: u32,
    /// Whether the other ranks have been sent the address of rank 0's store.
    pub(super) announced: bool,
}

/// The state of a generation while it trains and validates an epoch.
#[derive(Debug)]
pub(super) struct Training {
    pub(super) steps: u32,
    /// The number of steps of the epoch that the ranks are allowed to complete.
    pub(super) granted: u32,
    pub(super) lrs: GroupLrs,
    /// Whether no step has been granted yet, because the newest checkpoint is too old.
    pub(super) awaits_checkpoint: bool,
    /// The time at which the first step was granted.
    pub(super) started: Now,
    /// The duration of the latest step, or 0 until there is one after the first, which also warms up.
    pub(super) step_seconds: f64,
    /// The ranks' state checksums, keyed by the step after which they were taken.
    pub(super) checksums: BTreeMap<u32, BTreeMap<WorkerId, u64>>,
    /// The time at which all ranks had completed the epoch's training steps.
    pub(super) trained: Option<Now>,
    /// The time at which the ranks began to help with the search for duplicates, and whether it has ended.
    pub(super) searching: Option<Now>,
    pub(super) is_searched: bool,
    /// The readings of the ranks' GPUs.
    pub(super) gpu: protocol::GpuSummary,
}

/// The state of a run during its graceful shutdown.
#[derive(Debug)]
pub(super) struct Finishing {
    pub(super) reason: StopReason,
    /// The end of the grace period, if the run was interrupted. Otherwise it waits as long as its workers progress.
    pub(super) deadline: Option<Now>,
    /// The time until which a lost external worker is expected to rejoin or to be replaced.
    pub(super) rejoin_by: Now,
    /// The checkpoint lookup that waits for pending writes after the best weights were found missing.
    pub(super) settled: CheckpointLookup,
    /// The workers that have yet to answer a `Finish`, each with the time of its latest request or result. `None`
    /// until `Finish` is sent.
    pub(super) waits: Option<BTreeMap<WorkerId, Now>>,
    /// The worker that was asked for the sample predictions.
    pub(super) prediction_worker: Option<WorkerId>,
    /// The test set, if it is to be evaluated.
    pub(super) test: Option<TestSet>,
    /// The samples of the test set's worst mistakes, once it is evaluated.
    pub(super) test_mistakes: Vec<u32>,
    /// Whether all other work is done, and the predictions to make are those of these mistakes.
    pub(super) predicts_test_mistakes: bool,
}

impl Finishing {
    /// Returns whether the run has a test set that is not yet fully evaluated.
    pub(super) fn lacks_test_results(&self) -> bool {
        self.test.as_ref().is_some_and(|test| !test.is_complete())
    }

    /// Returns the time since which the next answer of `worker` is awaited, if one is.
    pub(super) fn awaited_since(&self, worker: WorkerId) -> Option<Now> {
        self.waits.as_ref()?.get(&worker).copied()
    }
}

/// The reason why the coordinator grants no more steps.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Pause {
    /// The process group is re-formed with other members at the next step boundary.
    Regroup,
    /// Training ends at the next step boundary.
    Stop(StopReason),
}
