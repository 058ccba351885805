//! Reads the zip archive that `torch.save` writes: a pickle in `*/data.pkl`, and each tensor storage
//! uncompressed in `*/data/<key>`. The layout is defined in PyTorch's `caffe2/serialize/inline_container.h`.

use std::io::{self, Read, Seek, Write};

use zip::{CompressionMethod, ZipArchive};

use super::file::Unusable;
use super::pickle::{Keys, StateDict, state_dicts};

/// The size limit of `data.pkl`. A ResNet's state dict takes about 20 KB of pickle, and ResNet152's 200 KB.
const MAX_PICKLE: u64 = 4 << 20;

/// The maximum number of state dicts that an error message lists.
const NAMED: usize = 8;

/// An opened `.pth` archive.
pub struct Archive<R> {
    zip: ZipArchive<R>,
    prefix: String,
    /// The number of bytes that may still be extracted. Nothing is compressed, so the members of a valid
    /// archive add up to less than its size. This stops a zip bomb whose directory lists the same bytes
    /// repeatedly.
    budget: u64,
}

impl<R: Read + Seek> Archive<R> {
    /// Opens a `file` of so many `bytes`.
    pub fn open(file: R, bytes: u64) -> Result<Self, Unusable> {
        let zip = ZipArchive::new(file).map_err(|error| Unusable::Zip(error.to_string()))?;
        let program = (zip.file_names().flatten())
            .find(|name| name == "data.pkl" || name.ends_with("/data.pkl"))
            .ok_or(Unusable::NotTorch)?;
        let mut archive = Self {
            prefix: program.trim_end_matches("data.pkl").to_owned(),
            zip,
            budget: bytes,
        };
        let byte_order = format!("{}byteorder", archive.prefix);
        if archive.zip.index_for_name(&byte_order).is_some()
            && archive.member("byteorder", MAX_PICKLE)? == b"big"
        {
            return Err(Unusable::BigEndian);
        }
        Ok(archive)
    }

    pub fn pickle(&mut self) -> Result<Vec<u8>, Unusable> {
        self.member("data.pkl", MAX_PICKLE)
    }

    /// Returns the raw bytes of a tensor storage. Read each storage only once, since all reads together are
    /// limited to the size of the archive.
    pub fn storage(&mut self, key: &str) -> Result<Vec<u8>, Unusable> {
        self.member(&format!("data/{key}"), u64::MAX)
    }

    /// Is like [`storage`](Self::storage), but only verifies the bytes.
    pub fn check_storage(&mut self, key: &str) -> Result<(), Unusable> {
        let checked = self.extract(&format!("data/{key}"), u64::MAX, |_| io::sink());
        checked.map(drop)
    }

    fn member(&mut self, name: &str, limit: u64) -> Result<Vec<u8>, Unusable> {
        self.extract(name, limit, Vec::with_capacity)
    }

    /// Copies a member of the archive to the `target` for its size, and verifies its CRC-32.
    fn extract<W: Write>(
        &mut self,
        name: &str,
        limit: u64,
        target: impl FnOnce(usize) -> W,
    ) -> Result<W, Unusable> {
        let name = format!("{}{name}", self.prefix);
        let refuse = |reason: String| Unusable::Member {
            member: name.clone(),
            reason,
        };
        let file = self
            .zip
            .by_name(&name)
            .map_err(|error| refuse(error.to_string()))?;
        if file.compression() != CompressionMethod::Stored {
            return Err(refuse(
                "it is compressed, which torch.save never does".to_owned(),
            ));
        }
        let limit = limit.min(self.budget);
        if file.size() > limit {
            return Err(refuse(format!(
                "{} bytes, more than the limit of {limit}",
                file.size()
            )));
        }
        let mut target = target(file.size() as usize);
        // Asking for one extra byte makes the reader reach the end and verify the checksum.
        let copied = io::copy(&mut file.take(limit + 1), &mut target).map_err(|error| {
            if error.raw_os_error().is_some() {
                return Unusable::Read(error);
            }
            refuse(format!(
                "{error}: it is damaged, or torch.serialization.set_crc32_options(False) was in force \
                 when it was saved; download it again, or save it with True"
            ))
        })?;
        self.budget = self.budget.saturating_sub(copied);
        Ok(target)
    }
}

/// Returns the state dict under `key`. Without a key, returns the only state dict with a ResNet's parameter
/// names, or else the only state dict.
pub fn state_dict<'a>(pickle: &'a [u8], key: Option<&str>) -> Result<StateDict<'a>, Unusable> {
    let mut dicts = state_dicts(pickle)?;
    let keys = |dicts: &[(Keys<'_>, StateDict<'_>)]| {
        let keys = dicts.iter().filter(|(keys, _)| !keys.is_empty());
        keys.take(NAMED)
            .map(|(keys, _)| format!("`{}`", keys.join(".")))
            .collect::<Vec<_>>()
            .join(", ")
    };
    if let Some(key) = key {
        let found = dicts.iter().position(|(keys, _)| is(keys, key));
        let found = found.ok_or_else(|| Unusable::NoKey {
            key: key.to_owned(),
            keys: keys(&dicts),
        })?;
        return Ok(dicts.swap_remove(found).1);
    }
    let fits = |(_, dict): &(_, StateDict<'_>)| {
        dict.iter()
            .any(|(name, _)| name.ends_with("layer1.0.conv1.weight"))
    };
    if dicts.iter().any(fits) {
        dicts.retain(fits);
    }
    if dicts.len() > 1 {
        return Err(Unusable::Several { keys: keys(&dicts) });
    }
    dicts.pop().map(|(_, dict)| dict).ok_or(Unusable::NoTensors)
}

/// Whether `key` equals `keys` joined with dots.
fn is(keys: &[&str], key: &str) -> bool {
    // Compare the lengths first, to avoid joining long keys.
    keys.iter().map(|part| part.len() + 1).sum::<usize>() == key.len() + 1 && keys.join(".") == key
}
