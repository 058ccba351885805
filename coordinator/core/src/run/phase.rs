//! The phases of a run, and what each needs to know.

use std::collections::{BTreeMap, BTreeSet};

use super::Now;
use super::parts::TestSet;
use crate::WorkerId;
use crate::event::{Origin, Position, StopReason, WaitReason};
use crate::schedule::GroupLrs;

/// Where a run is; see the diagram in [`super`].
#[derive(Debug)]
pub(super) enum Phase {
    /// Workers join and report their data.
    Gathering,
    /// Workers decode.
    Preparing,
    /// No generation is live.
    Assembling(Assembling),
    /// The members of a generation form its process group.
    Forming(Forming),
    /// A generation probes a candidate of `--model auto` on so many images.
    Selecting {
        samples: usize,
    },
    /// A generation makes steps, and validates.
    Training(Training),
    Finishing(Finishing),
    Closed,
}

impl Phase {
    /// Whether a generation exists, whose ranks wait for each other.
    pub(super) fn has_generation(&self) -> bool {
        matches!(
            self,
            Self::Forming(_) | Self::Selecting { .. } | Self::Training(_)
        )
    }
}

/// The members of the last generation leave it, and others may come.
#[derive(Debug)]
pub(super) struct Assembling {
    /// When the last generation was aborted.
    pub(super) since: Now,
    /// Workers that others had started were lost, and may be started again.
    pub(super) absent: usize,
    /// The search for a checkpoint to go on from.
    pub(super) checkpoint: CheckpointLookup,
    /// What was last reported as missing.
    pub(super) waiting: Option<WaitReason>,
}

/// Whether the run directory was searched for a checkpoint.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum CheckpointLookup {
    NotYet,
    /// The answer has not come.
    Asked,
    /// The newest valid one.
    Found(Option<Position>),
}

/// A generation that is not working yet.
#[derive(Debug, Clone, Copy)]
pub(super) struct Forming {
    /// Where its state comes from.
    pub(super) origin: Origin,
    /// The rank that gives its state to all.
    pub(super) source: u32,
    /// The other ranks know where rank 0 listens.
    pub(super) announced: bool,
}

/// A generation at work on an epoch.
#[derive(Debug)]
pub(super) struct Training {
    pub(super) steps: u32,
    /// Steps that the ranks may complete.
    pub(super) granted: u32,
    pub(super) lrs: GroupLrs,
    pub(super) started: Now,
    /// The checksums of ranks' states, by the step after which they were taken.
    pub(super) checksums: BTreeMap<u32, BTreeMap<WorkerId, u64>>,
    /// When all ranks had made all steps.
    pub(super) trained: Option<Now>,
}

/// The orderly end.
#[derive(Debug)]
pub(super) struct Finishing {
    pub(super) reason: StopReason,
    pub(super) until: Now,
    /// Whether what was being written when the best weights were missed is written by now.
    pub(super) settled: CheckpointLookup,
    /// The workers that were sent `Finish` and have not finished, once any was.
    pub(super) waits: Option<BTreeSet<WorkerId>>,
    /// The one of them that was asked for predictions, and for the test.
    pub(super) prediction_worker: Option<WorkerId>,
    /// The test set, if it is to be evaluated.
    pub(super) test: Option<TestSet>,
}

impl Finishing {
    /// The worker that is to evaluate what is left of the test set.
    pub(super) fn tester(&self) -> Option<WorkerId> {
        let test = self.test.as_ref()?;
        self.prediction_worker.filter(|_| !test.is_complete())
    }
}

/// Why no more steps are granted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Pause {
    /// The world changes at the next step boundary.
    Regroup,
    /// Training ends at the next step boundary.
    Stop(StopReason),
}
