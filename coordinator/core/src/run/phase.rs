//! The phases of a run, and the state that belongs to each.

use std::collections::{BTreeMap, BTreeSet};

use super::Now;
use super::parts::TestSet;
use crate::WorkerId;
use crate::event::{Origin, Position, StopReason, WaitReason};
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
    /// The ranks of a generation run trials. The map has each running trial under the worker that will report it.
    Searching(BTreeMap<WorkerId, Trial>),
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
            Self::Forming(_) | Self::Searching(_) | Self::Training(_)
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
    pub(super) started: Now,
    /// The ranks' state checksums, keyed by the step after which they were taken.
    pub(super) checksums: BTreeMap<u32, BTreeMap<WorkerId, u64>>,
    /// The time at which all ranks had completed the epoch's training steps.
    pub(super) trained: Option<Now>,
}

/// The state of a run during its graceful shutdown.
#[derive(Debug)]
pub(super) struct Finishing {
    pub(super) reason: StopReason,
    pub(super) until: Now,
    /// The checkpoint lookup that waits for pending writes after the best weights were found missing.
    pub(super) settled: CheckpointLookup,
    /// The workers that were sent `Finish` and have not answered. `None` until `Finish` is sent.
    pub(super) waits: Option<BTreeSet<WorkerId>>,
    /// The worker that was asked for the sample predictions.
    pub(super) prediction_worker: Option<WorkerId>,
    /// The test set, if it is to be evaluated.
    pub(super) test: Option<TestSet>,
}

impl Finishing {
    /// Returns the worker whose next result on the test set is due first, while chunks of it remain.
    pub(super) fn tester(&self) -> Option<WorkerId> {
        let (_, worker) = self.test.as_ref()?.next_deadline()?;
        Some(worker)
    }

    /// Sets the deadline to that of the next result on the test set, or to `otherwise` if none is awaited.
    pub(super) fn await_next_result(&mut self, otherwise: Now) {
        let next = self.test.as_ref().and_then(TestSet::next_deadline);
        self.until = next.map_or(otherwise, |(deadline, _)| deadline);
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
