//! Weight files: torchvision's `.pth` and `.safetensors`, told apart by content, not by name.
//! Knows nothing of the network; the code that loads the entries checks their names and shapes.

mod archive;
mod error;
mod safetensors;

use std::path::Path;

use common::weights::{self, Format};
use tch::Tensor;

pub use self::error::{Cause, EncodeError, WeightsError};
pub use self::safetensors::to_safetensors;

/// The entries of `path`, a value of `--pretrained`.
pub fn pretrained(path: &str) -> Result<Vec<(String, Tensor)>, WeightsError> {
    let (file, key) = weights::named(path);
    read(file, key)
}

/// The named tensors of a file, on the CPU, of the types they were stored in. Tensors may be
/// views of one another's memory: copy before changing one. Of several state dicts in a `.pth`,
/// `key` names the one that is meant.
pub fn read(path: &Path, key: Option<&str>) -> Result<Vec<(String, Tensor)>, WeightsError> {
    weights::read(path)
        .map_err(Cause::from)
        .and_then(|bytes| parse_key(&bytes, key))
        .map_err(|cause| WeightsError {
            path: path.to_owned(),
            cause,
        })
}

/// [`read`] on a file's content, without a key. Memory stays within a small multiple of `bytes`, whatever they
/// say.
pub fn parse(bytes: &[u8]) -> Result<Vec<(String, Tensor)>, Cause> {
    parse_key(bytes, None)
}

fn parse_key(bytes: &[u8], key: Option<&str>) -> Result<Vec<(String, Tensor)>, Cause> {
    match weights::format(bytes)? {
        Format::Archive => archive::parse(bytes, key),
        Format::Safetensors => safetensors::parse(bytes),
    }
}
