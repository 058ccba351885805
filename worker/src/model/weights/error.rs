//! Errors in reading and writing weight files. Their messages suggest a fix where there is one.

use std::path::PathBuf;

use tch::{Kind, TchError};
use weight_files::Unusable;

/// An error in reading a weight file, with the file's path.
#[derive(Debug, thiserror::Error)]
#[error("{}: {cause}", path.display())]
pub struct WeightsError {
    pub path: PathBuf,
    pub cause: Cause,
}

/// The reason why a weight file cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum Cause {
    /// The file's format, tensor names or values are invalid.
    #[error(transparent)]
    Unusable(#[from] Unusable),
    /// A tensor's offset, shape and strides reach beyond its storage.
    #[error("{tensor} reaches outside its storage")]
    Outside { tensor: String },
    /// A tensor has an unsupported dtype.
    #[error("{tensor} is of type {dtype}, which is not supported")]
    Dtype {
        tensor: String,
        /// The dtype, as the file names it.
        dtype: String,
    },
    /// libtorch could not create the tensor.
    #[error("{tensor}: {source}")]
    Tensor {
        tensor: String,
        /// The error from libtorch.
        source: TchError,
    },
}

impl Cause {
    pub(super) fn tensor(name: &str) -> impl FnOnce(TchError) -> Self {
        let tensor = name.to_owned();
        |source| Self::Tensor { tensor, source }
    }
}

/// An error in writing tensors as a `.safetensors` file.
#[derive(Debug, thiserror::Error)]
pub enum EncodeError {
    /// A tensor has a dtype that the writer does not support.
    #[error("{name} has dtype {kind:?}, which cannot be saved as safetensors")]
    Kind { name: String, kind: Kind },
    /// A tensor name is used twice, or is the name reserved for metadata.
    #[error("the name {name} is taken")]
    Name { name: String },
    /// libtorch could not copy the tensor's data.
    #[error("{name}: {source}")]
    Tensor {
        name: String,
        /// The error from libtorch.
        source: TchError,
    },
}
