//! Reads `.pth` and `.safetensors` weight files, detecting the format from the content. The caller
//! checks tensor names and shapes.

mod archive;
mod error;
mod head;
mod safetensors;

use std::path::Path;

use tch::Tensor;
use weight_files::Format;

pub use self::error::{Cause, EncodeError, WeightsError};
pub use self::head::match_head_by_name;
pub use self::safetensors::to_safetensors;

/// Reads the state dict that `path`, a value of `--pretrained`, refers to.
pub fn pretrained(path: &str) -> Result<Vec<(String, Tensor)>, WeightsError> {
    let (file, key) = weight_files::named(path);
    read(file, key)
}

/// Returns the class of each row of the head in the weights that `path` refers to, if the file names them.
pub fn class_names(path: &str) -> Option<Vec<String>> {
    weight_files::class_names(weight_files::named(path).0)
}

/// Reads a file's named tensors to the CPU, in their stored dtypes. Tensors may share memory, so copy one
/// before changing it. `key` selects a state dict if a `.pth` holds several.
pub fn read(path: &Path, key: Option<&str>) -> Result<Vec<(String, Tensor)>, WeightsError> {
    weight_files::read(path)
        .map_err(Cause::from)
        .and_then(|bytes| parse_key(&bytes, key))
        .map_err(|cause| WeightsError {
            path: path.to_owned(),
            cause,
        })
}

/// Like [`read`], but parses a file's content and takes no key. Memory use stays within a small multiple of
/// the input size, even for a malformed file.
pub fn parse(bytes: &[u8]) -> Result<Vec<(String, Tensor)>, Cause> {
    parse_key(bytes, None)
}

fn parse_key(bytes: &[u8], key: Option<&str>) -> Result<Vec<(String, Tensor)>, Cause> {
    match weight_files::format(bytes)? {
        Format::Archive => archive::parse(bytes, key),
        Format::Safetensors => safetensors::parse(bytes),
    }
}
