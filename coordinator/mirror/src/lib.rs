//! Keeps a run in a bucket. The run works in an ordinary local directory, which this crate copies in the background.
//!
//! These invariants hold whatever is deleted, cut or edited on either side, and `simulation` searches for violations:
//!
//! - Nothing in the bucket is deleted or overwritten before its replacement is there. Only changes that the run has
//!   declared in its [`rundir::Checksums`] are copied, so absence on the local disk never means deletion.
//! - An upload succeeds only after the objects have been compared with the index.
//! - A refused command changes no file of the run, and leaves the working copy of another machine valid.
//! - Only an [essential](rundir::Role::Essential) file can block a command, and only for its own run.
//!
//! `snapshot` reads the local directory and `audit` the objects. From both, `plan` decides what happens to each file,
//! and `protocol` in which order; neither performs I/O itself. `session` connects them on a thread of its own.
//! [`read`] serves the commands that only read a run, and [`stored`] the one that removes local copies.

mod audit;
mod error;
mod plan;
mod protocol;
pub mod read;
mod session;
#[cfg(test)]
mod simulation;
mod snapshot;
mod store;
pub mod stored;
mod uploads;
mod watch;
mod working_copy;

pub use error::MirrorError;
pub use session::{Ending, Intent, Session};
pub use snapshot::MAX_FILE_BYTES;
pub use watch::Watch;
pub use working_copy::WorkingCopy;
