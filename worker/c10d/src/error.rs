//! The errors of this crate, and their conversion from failures in the C++ shim.

use std::time::Duration;

use shim::{Failure, Status};

use crate::ffi;

/// An error from this crate. It includes the message from libtorch, Gloo or NCCL, if there is one.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// This process called [`abort`](crate::ProcessGroup::abort) on the group, or
    /// [`interrupt`](crate::Store::interrupt) on the store. Every failure after that is reported as this
    /// error.
    #[error("{operation}: aborted by this process")]
    Aborted {
        /// The operation that was aborted.
        operation: &'static str,
    },

    /// An operation failed: a peer died, aborted or timed out, or the arguments were invalid. After a failed
    /// collective the process group is unusable, and a new one must be formed.
    #[error("{operation} failed: {message}")]
    Failed {
        /// The operation that failed.
        operation: &'static str,
        /// The error message from libtorch, Gloo or NCCL.
        message: String,
    },

    /// Not every rank joined the new group in time.
    #[error(
        "rank {rank} of {world_size} waited {timeout:?} for the other ranks; \
         start the missing ones, or allow more time: {message}"
    )]
    RendezvousTimedOut {
        /// The rank that waited.
        rank: u32,
        /// The expected number of ranks, including this one.
        world_size: u32,
        /// The rendezvous timeout.
        timeout: Duration,
        /// The store's error message, which names the missing key.
        message: String,
    },

    /// Connecting to the rendezvous store timed out.
    #[error(
        "cannot connect to the rendezvous store at {host}:{port} within {timeout:?}; \
         check that rank 0 is running and that its port is reachable: {message}"
    )]
    Connect {
        /// The store's host.
        host: String,
        /// The store's port.
        port: u16,
        /// The connection timeout.
        timeout: Duration,
        /// The socket error.
        message: String,
    },

    /// The store's server could not listen on this host.
    #[error(
        "cannot bind the rendezvous store to {host}; give an address of this machine: {message}"
    )]
    Serve {
        /// The host that could not be bound.
        host: String,
        /// The socket error.
        message: String,
    },

    /// libtorch could not load OpenSSL, which the store needs for TLS.
    #[error(
        "a worker that trains with others needs OpenSSL 1.1.1 or 3 (libssl.so.1.1 or libssl.so.3); \
         install your system's package `openssl`"
    )]
    NoOpenSsl,

    /// The rank is not less than the world size, or one of them overflows libtorch's `int32_t`.
    #[error("rank {rank} is out of range for world size {world_size}")]
    NoSuchRank {
        /// The requested rank.
        rank: u32,
        /// The number of ranks in the group.
        world_size: u32,
    },

    /// A string passed to C contains a NUL byte.
    #[error("{name} contains a NUL byte: {value:?}")]
    NulByte {
        /// The name of the argument.
        name: &'static str,
        /// The value of the argument.
        value: String,
    },

    /// The GPU has failed, or has no memory left.
    #[error(transparent)]
    Cuda(#[from] cuda::Error),
}

pub(crate) fn failed(operation: &'static str, cause: impl ToString) -> Error {
    let message = cause.to_string();
    Error::Failed { operation, message }
}

/// Returns a function that converts a shim [`Failure`] into the [`Error`] of `operation`.
pub(crate) fn of(operation: &'static str) -> impl FnOnce(Failure) -> Error {
    move |failure| match failure.kind {
        ffi::ABORTED => Error::Aborted { operation },
        _ => failed(operation, failure.message),
    }
}

/// Converts the status of a call into the shim to a result.
pub(crate) trait Context {
    /// Names the `operation` in the error, if the call has failed.
    fn context(self, operation: &'static str) -> Result<(), Error>;
}

impl Context for Status {
    fn context(self, operation: &'static str) -> Result<(), Error> {
        self.check().map_err(of(operation))
    }
}
