//! Errors in reading and writing weight files. Their messages suggest a fix where there is one.

use std::path::Path;

use tch::{Kind, TchError};
use weight_files::Unusable;

/// An error in reading a weight file, with the file's path.
#[derive(Debug, thiserror::Error)]
#[error("{}: {cause}", path.display())]
pub struct WeightsError {
    pub path: Box<Path>,
    pub cause: Cause,
}

/// The reason why a weight file cannot be read. Each string is the name of a tensor.
#[derive(Debug, thiserror::Error)]
pub enum Cause {
    /// The file's format, tensor names or values are invalid.
    #[error(transparent)]
    Unusable(#[from] Unusable),
    /// A tensor's offset, shape and strides reach beyond its storage.
    #[error("{0} reaches outside its storage")]
    Outside(String),
    /// A tensor has an unsupported dtype.
    #[error("{0} is of type {1:?}, which is not supported")]
    Dtype(String, safetensors::Dtype),
    /// libtorch could not create the tensor.
    #[error("{0}: {1}")]
    Tensor(String, #[source] TchError),
}

impl Cause {
    pub(super) fn in_file(self, path: &Path) -> WeightsError {
        let path = path.into();
        WeightsError { path, cause: self }
    }
}

/// An error in writing tensors as a `.safetensors` file, with the name of the tensor.
#[derive(Debug, thiserror::Error)]
pub enum EncodeError {
    /// A tensor has a dtype that the writer does not support.
    #[error("{0} has dtype {1:?}, which cannot be saved as safetensors")]
    Kind(String, Kind),
    /// A tensor name is used twice, or is the name reserved for metadata.
    #[error("the name {0} is taken")]
    Name(String),
    /// libtorch could not copy the tensor's data.
    #[error("{0}: {1}")]
    Tensor(String, #[source] TchError),
}
