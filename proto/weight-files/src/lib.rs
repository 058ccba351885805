//! Reads `.pth` and `.safetensors` weight files without libtorch. `models::state_dict` matches their tensors
//! with those of a model.

mod archive;
mod file;
mod pickle;

pub use archive::{Archive, state_dict};
pub use file::{Format, Unusable, format, named, not_finite, read};
pub use pickle::{PickleError, Problem, StateDict, StorageRef, TensorRef};
