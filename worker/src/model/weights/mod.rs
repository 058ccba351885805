//! Reads `.pth` and `.safetensors` weight files, detecting the format from the content. The caller
//! checks tensor names and shapes.

mod archive;
mod error;
mod head;
mod safetensors;

use std::path::Path;

use protocol::{ImageSize, Objective};
use tch::Tensor;
use weight_files::Format;

pub use self::error::{Cause, EncodeError, WeightsError};
pub use self::head::match_head_by_name;
pub use self::safetensors::{SafetensorsFile, to_safetensors};

/// The metadata of weights that were validated with `--precision fp32`, and so predict without TF32 too.
pub const WITHOUT_TF32: (&str, &str) = ("precision", "fp32");

/// The contents of a file of pretrained weights.
#[derive(Debug)]
pub struct Pretrained {
    /// The value of `--pretrained`, which may end in the key of a state dict.
    pub path: String,
    pub entries: Vec<(String, Tensor)>,
    /// The class of each row of the head, if the file names them.
    pub class_names: Option<Vec<String>>,
    /// The objective for which the head was trained, unless that is single-label classification.
    pub task: Option<String>,
    /// The image size at which a run has trained the weights.
    pub image_size: Option<ImageSize>,
}

impl Pretrained {
    pub fn read(path: &str) -> Result<Self, WeightsError> {
        let (file, key) = weight_files::named(path);
        Ok(Self {
            path: path.to_owned(),
            entries: read(file, key)?,
            class_names: weight_files::class_names(file),
            task: weight_files::metadata(file, Objective::METADATA_KEY),
            image_size: weight_files::metadata(file, "image_size")
                .and_then(|size| size.parse().ok()),
        })
    }

    /// Parses a file that has `path` on another machine.
    pub fn parse(path: &str, bytes: &[u8]) -> Result<Self, WeightsError> {
        let (file, key) = weight_files::named(path);
        let entries = parse_key(bytes, key).map_err(|cause| cause.in_file(file))?;
        Ok(Self {
            path: path.to_owned(),
            entries,
            class_names: weight_files::class_names_in(bytes),
            task: weight_files::metadata_in(bytes, Objective::METADATA_KEY),
            image_size: weight_files::metadata_in(bytes, "image_size")
                .and_then(|size| size.parse().ok()),
        })
    }
}

/// Reads a file's named tensors to the CPU, in their stored dtypes. Tensors may share memory, so copy one
/// before changing it. `key` selects a state dict if a `.pth` holds several.
pub fn read(path: &Path, key: Option<&str>) -> Result<Vec<(String, Tensor)>, WeightsError> {
    weight_files::read(path)
        .map_err(Cause::from)
        .and_then(|bytes| parse_key(&bytes, key))
        .map_err(|cause| cause.in_file(path))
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
