//! The errors of this crate, and their conversion from failures in the C++ shim.

use shim::Status;

/// An error from this crate. It includes the message from libtorch or CUDA, if there is one.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// CUDA reported an error, or is not loaded.
    #[error("{operation} failed: {message}")]
    Failed {
        /// The operation that failed.
        operation: &'static str,
        /// The error message from libtorch or CUDA.
        message: String,
    },

    /// The requested GPU is not visible to this process.
    #[error(
        "--gpu {gpu} is not visible to this process: give an index below the number of GPUs{}, or a \
         UUID as `nvidia-smi -L` prints it",
        .visible.as_ref().map(|list| format!(" in CUDA_VISIBLE_DEVICES={list}")).unwrap_or_default()
    )]
    NoSuchGpu {
        /// The requested GPU index or UUID.
        gpu: String,
        /// The value of `CUDA_VISIBLE_DEVICES`, if it is set.
        visible: Option<String>,
    },

    /// An environment variable had to be set after other threads had started.
    #[error("cannot set environment variables safely: the process has {threads} threads")]
    Threads {
        /// The number of threads in the process.
        threads: usize,
    },

    /// CUDA is available, but this crate's NCCL library could not be loaded.
    #[error(
        "CUDA works, but libc10d_nccl.so could not be loaded; put it beside the program \
         or name it in C10D_NCCL_LIBRARY. tried: {tried}"
    )]
    NcclLibrary {
        /// Each path that was tried, with the loader's error.
        tried: String,
    },
    /// The NCCL library exists, but the loaded libtorch lacks a library or a symbol that it needs.
    #[error(
        "libc10d_nccl.so does not load with this libtorch, which may be for another CUDA version than the \
         worker was built with; check LD_LIBRARY_PATH. tried: {tried}"
    )]
    OtherCuda {
        /// Each path that was tried, with the loader's error.
        tried: String,
    },
}

pub(crate) fn failed(operation: &'static str, cause: impl ToString) -> Error {
    let message = cause.to_string();
    Error::Failed { operation, message }
}

/// Converts the status of a call into the shim to a result.
pub(crate) trait Context {
    /// Names the `operation` in the error, if the call has failed.
    fn context(self, operation: &'static str) -> Result<(), Error>;
}

impl Context for Status {
    fn context(self, operation: &'static str) -> Result<(), Error> {
        self.check()
            .map_err(|failure| failed(operation, failure.message))
    }
}
