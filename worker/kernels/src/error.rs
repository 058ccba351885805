//! The errors of this crate, and their conversion from failures in the C++ shim.

use shim::Failure;

/// An error from this crate. It includes libtorch's message, if there is one.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// libtorch or a kernel rejected the arguments, or ran out of memory.
    #[error("{operation} failed: {message}")]
    Failed {
        /// The operation that failed.
        operation: &'static str,
        /// The error message from libtorch.
        message: String,
    },

    /// A list does not have one entry per parameter.
    #[error("{operation}: {expected} parameters, but {found} {name}")]
    LengthMismatch {
        /// The operation that failed.
        operation: &'static str,
        /// The name of the list.
        name: &'static str,
        /// The number of parameters.
        expected: usize,
        /// The length of the list.
        found: usize,
    },
}

/// Returns a function that converts a shim [`Failure`] into the [`Error`] of `operation`.
pub(crate) fn of(operation: &'static str) -> impl FnOnce(Failure) -> Error {
    move |failure| Error::Failed {
        operation,
        message: failure.message,
    }
}
