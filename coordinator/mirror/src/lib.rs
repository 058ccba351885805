//! Keeps a run in a bucket. The run works in an ordinary local directory, which this crate copies in the background.
//!
//! `protocol` decides what is written to the bucket and when, and performs no I/O itself. `snapshot` reads the local
//! directory, and `session` connects the two on a thread of their own. [`read`] serves the commands that only read a
//! run.

mod deleted;
mod error;
mod protocol;
pub mod read;
mod session;
mod snapshot;
mod store;
mod watch;
mod working_copy;

pub use error::MirrorError;
pub use session::{Intent, Session};
pub use watch::Watch;
pub use working_copy::WorkingCopy;
