//! Reads a weights file, detects its format from the first bytes, and checks its tensors for NaN and
//! infinity.

use std::fs::File;
use std::io::Read;
use std::path::Path;

use input::content;
use safetensors::tensor::{Dtype, SafeTensors};

use super::pickle::PickleError;

/// The size limit of a weights file. The largest supported one, ConvNeXt-B with its ImageNet-22k head, takes
/// 440 MB.
const MAX_BYTES: u64 = 1 << 30;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Format {
    /// The zip archive that `torch.save` writes.
    Archive,
    /// The safetensors format: an eight-byte length, a JSON header, and the tensor data.
    Safetensors,
}

/// The reason why a file holds no usable weights. The messages omit the file name, which the caller prepends.
#[derive(Debug, thiserror::Error)]
pub enum Unusable {
    #[error("cannot be read: {0}")]
    Read(std::io::Error),
    #[error("{0} bytes are too many for a file of weights (limit {MAX_BYTES})")]
    TooLarge(u64),
    #[error("neither a .pth of torch.save nor a .safetensors file")]
    Unrecognised,
    /// The file is the result of a failed download, such as an HTML page or a git-lfs pointer.
    #[error("{0}")]
    NoWeights(&'static str),
    /// The file has the format that `torch.save` wrote before PyTorch 1.6.
    #[error(
        "in the old format of torch.save; convert it with Python: \
         torch.save(torch.load(\"old.pth\", map_location=\"cpu\", weights_only=True), \"new.pth\")"
    )]
    Legacy,
    #[error("a damaged or incomplete .safetensors file ({0}): download it again")]
    Safetensors(String),
    #[error("a damaged or incomplete zip archive ({0}): download it again")]
    Zip(String),
    #[error("a zip archive without data.pkl, so not made by torch.save")]
    NotTorch,
    #[error("there are no weights under `{key}`; there are some under {keys}")]
    NoKey { key: String, keys: String },
    #[error("there are weights under {keys}: choose with --pretrained FILE#KEY")]
    Several { keys: String },
    #[error("{member} in the archive cannot be read ({reason})")]
    Member { member: String, reason: String },
    #[error("its tensors are big-endian; save it again on a little-endian machine")]
    BigEndian,
    #[error(transparent)]
    Pickle(#[from] PickleError),
    #[error("holds no dict of named tensors; save model.state_dict() rather than the model")]
    NoTensors,
    #[error("{tensor} holds values that are infinite or not a number")]
    NotFinite { tensor: String },
}

/// Splits a `--pretrained` value of the form `FILE#KEY` into the file and the optional key of a state dict in
/// it.
pub fn named(pretrained: &str) -> (&Path, Option<&str>) {
    match pretrained.rsplit_once('#') {
        Some((file, key)) if !Path::new(pretrained).exists() => (Path::new(file), Some(key)),
        _ => (Path::new(pretrained), None),
    }
}

pub fn read(path: &Path) -> Result<Vec<u8>, Unusable> {
    let file = File::open(path).map_err(Unusable::Read)?;
    let length = file.metadata().map_err(Unusable::Read)?.len();
    if length > MAX_BYTES {
        return Err(Unusable::TooLarge(length));
    }
    let mut bytes = Vec::with_capacity(length as usize);
    file.take(MAX_BYTES)
        .read_to_end(&mut bytes)
        .map_err(Unusable::Read)?;
    Ok(bytes)
}

/// Detects the format of a weights file from its content, not its name.
pub fn format(bytes: &[u8]) -> Result<Format, Unusable> {
    match bytes {
        [b'P', b'K', 3, 4, ..] => Ok(Format::Archive),
        // A bare pickle, protocol 2 or later: how torch.save wrote before version 1.6.
        [0x80, 2..=5, ..] => Err(Unusable::Legacy),
        [_, _, _, _, _, _, _, _, b'{', ..] => Ok(Format::Safetensors),
        _ => {
            Err(content::failed_download(bytes).map_or(Unusable::Unrecognised, Unusable::NoWeights))
        }
    }
}

/// Returns the name of the first tensor that contains NaN or infinity, among those whose name `judged`
/// accepts.
pub fn not_finite(tensors: &SafeTensors<'_>, judged: impl Fn(&str) -> bool) -> Option<String> {
    let views = tensors.iter().filter(|(name, _)| judged(name));
    let mut bad = views.filter(|(_, view)| !is_finite(view.dtype(), view.data()));
    bad.next().map(|(name, _)| name.to_owned())
}

fn is_finite(kind: Dtype, bytes: &[u8]) -> bool {
    match kind {
        Dtype::F32 => all(bytes, |one| f32::from_le_bytes(one).is_finite()),
        Dtype::F64 => all(bytes, |one| f64::from_le_bytes(one).is_finite()),
        Dtype::F16 => all(bytes, |one| half::f16::from_le_bytes(one).is_finite()),
        Dtype::BF16 => all(bytes, |one| half::bf16::from_le_bytes(one).is_finite()),
        _ => true,
    }
}

fn all<const N: usize>(bytes: &[u8], finite: impl Fn([u8; N]) -> bool) -> bool {
    let (numbers, _) = bytes.as_chunks();
    numbers.iter().all(|number| finite(*number))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_told_by_its_first_bytes() {
        assert_eq!(format(b"PK\x03\x04rest").unwrap(), Format::Archive);
        let empty_header = b"\x02\0\0\0\0\0\0\0{}";
        assert_eq!(format(empty_header).unwrap(), Format::Safetensors);
        for (bytes, words) in [
            (&b""[..], "an empty file: download it again"),
            (b"\x80\x02\x8a", "in the old format of torch.save"),
            (b"\x1f\x8b\x08", "compressed with gzip"),
            (
                b"version https://git-lfs.github.com/spec/v1\n",
                "git lfs pull",
            ),
            (b"\n <!DOCTYPE html>", "a web page"),
            (b"weights", "neither a .pth of torch.save"),
        ] {
            let refused = format(bytes).unwrap_err().to_string();
            assert!(refused.contains(words), "{refused}");
        }
    }

    #[test]
    fn a_key_is_told_from_a_name_with_a_hash() {
        let folder = tempfile::tempdir().unwrap();
        let plain = folder.path().join("a#b.pth");
        let name = plain.to_str().unwrap();
        assert_eq!(named(name).1, Some("b.pth"));
        std::fs::write(&plain, "").unwrap();
        assert_eq!(named(name), (plain.as_path(), None));
        let absent = read(&folder.path().join("absent")).unwrap_err();
        assert!(
            absent.to_string().starts_with("cannot be read: "),
            "{absent}"
        );
    }

    #[test]
    fn numbers_of_every_width_are_judged_and_integers_are_not() {
        let nan = [0xff; 8];
        for kind in [Dtype::F16, Dtype::BF16, Dtype::F32, Dtype::F64] {
            assert!(!is_finite(kind, &nan), "{kind:?}");
            assert!(is_finite(kind, &[0; 8]), "{kind:?}");
        }
        assert!(is_finite(Dtype::I64, &nan));
        assert!(!is_finite(Dtype::F32, &f32::INFINITY.to_le_bytes()));
    }
}
