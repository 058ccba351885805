//! Errors of a data set as a whole. A single bad image is not one of them: it is reported with
//! the message of a [`DecodeError`](super::decode::DecodeError).

use std::io;
use std::path::{Path, PathBuf};

use dataset::manifest::ManifestError;

/// An error that makes a data set, its cache or the demo set unusable. Each message is one line that names
/// the path and a remedy.
#[derive(Debug, thiserror::Error)]
pub enum DataError {
    /// The directory is not a valid data set.
    #[error(transparent)]
    Manifest(#[from] ManifestError),

    /// An image index is out of range.
    #[error("image index {index} is out of range: there are {images} images")]
    IndexOutOfRange {
        index: u32,
        /// The number of images.
        images: usize,
    },

    /// A file operation failed.
    #[error("cannot {action} `{}`: {source}", .path.display())]
    Io {
        /// The failed action, as a verb.
        action: &'static str,
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },

    /// An image file that the manifest lists could not be read during training.
    #[error("`{path}` can no longer be read: {reason}; restore it, and resume the run")]
    Unreadable { path: String, reason: String },

    /// The coordinator refused to send images, or they could not be saved.
    #[error("{0}")]
    Download(String),

    /// The session broke while images were downloaded. A retry may succeed.
    #[error("{0}")]
    Interrupted(String),

    /// Threads for decoding or loading could not be started.
    #[error("cannot start the data loading threads ({threads} requested): {reason}")]
    Threads {
        /// The number of threads requested.
        threads: usize,
        /// The operating system's error.
        reason: String,
    },

    /// A libtorch operation on the image tensors failed.
    #[error("a libtorch operation on the image cache failed: {0}")]
    Tensor(#[from] tch::TchError),

    /// A batch could not be copied to the device.
    #[error(transparent)]
    Upload(#[from] cuda::Error),

    /// A fused GPU kernel could not be launched.
    #[error(transparent)]
    Kernel(#[from] kernels::Error),

    /// The directory for the demo set contains other files.
    #[error("`{}` is not a demo set and was left unchanged: choose another directory or empty it", .0.display())]
    NotADemoSet(PathBuf),

    /// A demo image could not be encoded as JPEG.
    #[error("cannot encode the demo image `{}`: {reason}", .path.display())]
    Encode {
        path: PathBuf,
        /// The encoder's error.
        reason: String,
    },
}

impl DataError {
    /// Returns a function for `map_err` that adds the action and the path to an I/O error.
    pub(crate) fn io(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self {
        move |source| Self::Io {
            action,
            path: path.to_owned(),
            source,
        }
    }
}
