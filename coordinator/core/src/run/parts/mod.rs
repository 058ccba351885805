//! The components of a run's state, each behind a small interface. They send no commands and do not depend on
//! each other. The modules of `run` combine them to make decisions.

mod checksums;
mod dataset;
mod inherited;
mod limits;
mod links;
mod local_workers;
mod losses;
mod members;
mod own_copy;
mod peer_to_peer;
mod progress;
mod related;
mod sets;
mod signatures;
mod skipped;
mod suspects;
mod test_set;
mod uploads;

pub(super) use dataset::Dataset;
pub use dataset::SplitPaths;
pub use limits::Limits;
pub(super) use links::{Links, Pair};
pub(super) use local_workers::{Exit, LocalWorkers, Lost, REJOIN_GRACE};
pub(super) use losses::{Failures, Hosts, Outage};
pub(super) use members::{Assignment, Blame, Decoding, Member, Members, Readiness, Share, Stepped};
pub(super) use peer_to_peer::PeerToPeer;
pub(super) use progress::{History, Ledger};
pub use sets::{Files, Sets};
pub(super) use suspects::{BrokenGroups, Machine};
pub(super) use test_set::TestSet;
pub(super) use uploads::{BestWeights, Checkpoints};
