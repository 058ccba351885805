//! The rules by which one coordinator at a time writes a run to a bucket. They reach the outside only through
//! [`Store`] and read no clock, so that tests can simulate writers that race, pause and die.
//!
//! The [`Index`] is the only object whose writes decide anything. It holds the lease and lists the run's files, and
//! it is only ever replaced by a conditional write. A [`Writer`] copies a snapshot of the run in these steps:
//!
//! ```text
//! stage      changed files go to names that nobody else ever uses
//! commit     the index lists them there; the whole snapshot counts from now on
//! publish    the store copies them to their ordinary names, and removed files are deleted
//! settle     the index lists them under their ordinary names, with their ETags
//! sweep      the staged objects are deleted
//! ```
//!
//! Safety does not depend on time. A writer that has lost the lease may still send any one of these requests, but
//! none does harm: its commit is refused, its copy has either the committed contents or a source that its successor
//! has swept, and the successor does not rely on a name that it may delete.

mod index;
mod lease;
#[cfg(test)]
mod simulation;
mod writer;

use std::time::Duration;

use bucket::{Error, LocalFile, Version};
pub(crate) use index::{Content, Entry, Files, INDEX, Index, Listed, Listing, STAGED};
pub(crate) use lease::{Claim, LEASE, Lease, LeaseError};
pub(crate) use writer::{Milestone, Snapshot, Writer};

/// The contents of a file that is uploaded.
pub(crate) enum Body {
    Bytes(Vec<u8>),
    /// A large file, which is read while it is uploaded.
    File(LocalFile),
}

/// The objects of one run. A request that fails may nevertheless have taken effect.
pub(crate) trait Store {
    async fn read_index(&self) -> Result<Option<(Index, Version)>, Error>;
    /// Fails with [`bucket::Kind::Conflict`] unless the index has the version `expected`, or is absent for `None`.
    async fn write_index(
        &self,
        index: &Index,
        expected: Option<&Version>,
    ) -> Result<Version, Error>;
    async fn write(&self, name: &str, body: Body) -> Result<(), Error>;
    async fn copy(&self, from: &str, to: &str) -> Result<(), Error>;
    async fn delete(&self, name: &str) -> Result<(), Error>;
    /// Lists the objects below `folder`, which is empty for all.
    async fn objects(&self, folder: &str) -> Result<Listing, Error>;
    async fn sleep(&self, time: Duration);
}
