//! The errors of this crate, and their conversion from failures in the C++ shim.

use shim::Status;

/// An error from this crate. It includes libtorch's message, if there is one.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// libtorch rejected the arguments, or ran out of memory.
    #[error("{operation} failed: {message}")]
    Failed {
        /// The operation that failed.
        operation: &'static str,
        /// The error message from libtorch.
        message: String,
    },

    /// A kernel does not support its arguments or this processor.
    #[error("a kernel refused its arguments: {0}")]
    Refused(String),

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

/// Converts the status of a call into the shim to a result.
pub(crate) trait Context {
    /// Names the `operation` in the error, if the call has failed.
    fn context(self, operation: &'static str) -> Result<(), Error>;
}

impl Context for Status {
    fn context(self, operation: &'static str) -> Result<(), Error> {
        self.check().map_err(|failure| Error::Failed {
            operation,
            message: failure.message,
        })
    }
}

/// Returns [`Error::Refused`] with a formatted reason, unless the condition holds.
macro_rules! require {
    ($condition:expr, $($reason:tt)+) => {
        let holds: bool = $condition;
        if !holds {
            return Err($crate::error::Error::Refused(format!($($reason)+)));
        }
    };
}

pub(crate) use require;
