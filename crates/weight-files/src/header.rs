//! Reads the list of tensors at the start of a `.safetensors` file, which the `safetensors` crate does only for a whole
//! file in memory.

use std::io::Read;

use safetensors::SafeTensorError;
use safetensors::tensor::{Metadata, TensorInfo};

use crate::Unusable;

/// The longest header that the format allows, in bytes.
pub(crate) const MAX_HEADER: u64 = 100_000_000;

#[derive(Debug)]
pub struct Header {
    /// The tensors in the order of their data, which have no gaps.
    pub tensors: Vec<(String, TensorInfo)>,
}

impl Header {
    /// Reads the header of a `file` of so many `bytes`, and checks that its tensors fill the rest exactly.
    pub fn read(mut file: impl Read, bytes: u64) -> Result<Self, Unusable> {
        let rest = bytes.checked_sub(8);
        let rest = rest.ok_or(SafeTensorError::HeaderTooSmall)?;
        let mut prefix = [0; 8];
        file.read_exact(&mut prefix).map_err(Unusable::Read)?;
        let length = Self::length(prefix)?;
        let data = rest.checked_sub(length as u64);
        let data = data.ok_or(SafeTensorError::InvalidHeaderLength)?;
        let mut json = vec![0; length];
        file.read_exact(&mut json).map_err(Unusable::Read)?;
        let header = Self::parse(&json)?;
        let last = header.tensors.last();
        if last.map_or(0, |(_, tensor)| tensor.data_offsets.1) as u64 != data {
            return Err(SafeTensorError::MetadataIncompleteBuffer.into());
        }
        Ok(header)
    }

    /// Returns the length of the JSON that follows the first eight bytes of a file.
    pub(crate) fn length(prefix: [u8; 8]) -> Result<usize, SafeTensorError> {
        match u64::from_le_bytes(prefix) {
            length @ ..=MAX_HEADER => Ok(length as usize),
            _ => Err(SafeTensorError::HeaderTooLarge),
        }
    }

    pub(crate) fn parse(json: &[u8]) -> Result<Self, SafeTensorError> {
        let metadata: Metadata =
            serde_json::from_slice(json).map_err(SafeTensorError::InvalidHeaderDeserialization)?;
        let tensors = metadata.tensors().into_iter();
        let mut tensors = Vec::from_iter(tensors.map(|(name, tensor)| (name, tensor.clone())));
        tensors.sort_by_key(|(_, tensor)| tensor.data_offsets);
        Ok(Self { tensors })
    }
}
