//! Splits a blob into the chunks of an `Upload` or a `Download`, and reassembles it.

use prost::bytes::Bytes;
use proto::{CHUNK_BYTES, v1};
use twox_hash::XxHash3_64;

/// Splits a blob into chunks: first the header, which is `label` with the length and the checksum of `bytes`
/// filled in, then the data.
pub fn chunks(
    label: v1::BlobHeader,
    bytes: Vec<u8>,
) -> impl Iterator<Item = v1::Chunk> + Send + 'static {
    let header = v1::BlobHeader {
        bytes: bytes.len() as u64,
        xxh3: XxHash3_64::oneshot(&bytes),
        ..label
    };
    let bytes = Bytes::from(bytes);
    let data = (0..bytes.len()).step_by(CHUNK_BYTES).map(move |start| {
        let end = bytes.len().min(start + CHUNK_BYTES);
        v1::chunk::Part::Data(bytes.slice(start..end))
    });
    std::iter::once(v1::chunk::Part::Header(header))
        .chain(data)
        .map(|part| v1::Chunk { part: Some(part) })
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BlobError {
    #[error("the first chunk is not a header")]
    NoHeader,
    #[error("a blob of {0} bytes; at most {MAX_BLOB_BYTES} are accepted")]
    TooLarge(u64),
    #[error("a chunk after the header has no data")]
    NoData,
    #[error("{actual} bytes arrived; the header announced {expected}")]
    Length { actual: u64, expected: u64 },
    #[error("the checksum of the bytes differs from the one in the header")]
    Checksum,
}

/// Weights take at most 1 GiB. A checkpoint adds a new head, Adam's two moments and an EMA.
const MAX_BLOB_BYTES: u64 = 5 << 30;
/// The most memory that a header alone reserves. Beyond it, the buffer grows with the data.
const MAX_RESERVED_BYTES: u64 = 32 << 20;

#[derive(Debug)]
pub struct Assembly {
    header: v1::BlobHeader,
    bytes: Vec<u8>,
}

impl Assembly {
    pub fn begin(first: Option<v1::Chunk>) -> Result<Self, BlobError> {
        let Some(v1::chunk::Part::Header(header)) = first.and_then(|chunk| chunk.part) else {
            return Err(BlobError::NoHeader);
        };
        if header.bytes > MAX_BLOB_BYTES {
            return Err(BlobError::TooLarge(header.bytes));
        }
        let bytes = Vec::with_capacity(header.bytes.min(MAX_RESERVED_BYTES) as usize);
        Ok(Self { header, bytes })
    }

    pub fn header(&self) -> &v1::BlobHeader {
        &self.header
    }

    pub fn add(&mut self, chunk: v1::Chunk) -> Result<(), BlobError> {
        let Some(v1::chunk::Part::Data(data)) = chunk.part else {
            return Err(BlobError::NoData);
        };
        self.bytes.extend_from_slice(&data);
        if self.bytes.len() as u64 > self.header.bytes {
            return Err(self.wrong_length());
        }
        Ok(())
    }

    pub fn is_whole(&self) -> bool {
        self.bytes.len() as u64 == self.header.bytes
    }

    pub fn finish(self) -> Result<(v1::BlobHeader, Vec<u8>), BlobError> {
        if !self.is_whole() {
            return Err(self.wrong_length());
        }
        if XxHash3_64::oneshot(&self.bytes) != self.header.xxh3 {
            return Err(BlobError::Checksum);
        }
        Ok((self.header, self.bytes))
    }

    fn wrong_length(&self) -> BlobError {
        BlobError::Length {
            actual: self.bytes.len() as u64,
            expected: self.header.bytes,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn receive(chunks: impl IntoIterator<Item = v1::Chunk>) -> Result<Vec<u8>, BlobError> {
        let mut chunks = chunks.into_iter();
        let mut assembly = Assembly::begin(chunks.next())?;
        for chunk in chunks {
            assembly.add(chunk)?;
        }
        assembly.finish().map(|(_, bytes)| bytes)
    }

    #[test]
    fn a_blob_arrives_complete_or_not_at_all() {
        let bytes: Vec<u8> = (0..CHUNK_BYTES * 2 + 7).map(|i| (i % 251) as u8).collect();
        let sent: Vec<_> = chunks(v1::BlobHeader::default(), bytes.clone()).collect();
        assert_eq!(sent.len(), 4);
        assert_eq!(receive(sent.clone()), Ok(bytes));
        assert_eq!(receive(sent[1..].to_vec()), Err(BlobError::NoHeader));
        let short = receive(sent[..3].to_vec());
        assert!(matches!(short, Err(BlobError::Length { .. })));
        let swapped = [&sent[..1], &sent[2..3], &sent[1..2], &sent[3..]].concat();
        assert_eq!(receive(swapped), Err(BlobError::Checksum));
        let twice = [&sent[..], &sent[1..2]].concat();
        assert!(matches!(receive(twice), Err(BlobError::Length { .. })));
        let second_header = [&sent[..1], &sent[..1]].concat();
        assert_eq!(receive(second_header), Err(BlobError::NoData));
    }
}
