//! Splits a blob into the chunks of an `Upload` or a `Download`, and checks them on arrival. A blob travels as a header,
//! its data and then their checksum, so neither side has to hold all of it or to read it twice.

use std::convert::Infallible;
use std::hash::Hasher;

use prost::bytes::Bytes;
use proto::v1::chunk::Part;
use proto::{CHUNK_BYTES, v1};
use twox_hash::XxHash3_64;

/// Returns the chunks of a blob whose data are the `pieces`. It takes a piece only when that is due, and ends without
/// a checksum after the first error.
pub fn streamed<E>(
    header: v1::BlobHeader,
    mut pieces: impl Iterator<Item = Result<Vec<u8>, E>>,
) -> impl Iterator<Item = Result<v1::Chunk, E>> {
    let mut checksum = Some(RunningHash::default());
    let mut unsent = Bytes::new();
    let rest = std::iter::from_fn(move || {
        while unsent.is_empty() {
            let mut so_far = checksum.take()?;
            match pieces.next() {
                Some(Ok(piece)) => unsent = piece.into(),
                Some(Err(error)) => return Some(Err(error)),
                None => return Some(Ok(Part::Xxh3(so_far.0.finish()))),
            }
            so_far.add(&unsent);
            checksum = Some(so_far);
        }
        let data = unsent.split_to(unsent.len().min(CHUNK_BYTES));
        Some(Ok(Part::Data(data)))
    });
    let parts = std::iter::once(Ok(Part::Header(header))).chain(rest);
    parts.map(|part| Ok(v1::Chunk { part: Some(part?) }))
}

/// Returns the chunks of a blob in memory. Its header is `label` with the length filled in.
pub fn chunks(
    label: v1::BlobHeader,
    bytes: Vec<u8>,
) -> impl Iterator<Item = v1::Chunk> + Send + 'static {
    let header = v1::BlobHeader {
        bytes: bytes.len() as u64,
        ..label
    };
    streamed::<Infallible>(header, std::iter::once(Ok(bytes))).flatten()
}

#[derive(Default)]
struct RunningHash(XxHash3_64);

impl RunningHash {
    /// Generic callers are compiled in other crates, where the hash would not be optimised.
    #[inline(never)]
    fn add(&mut self, data: &[u8]) {
        self.0.write(data);
    }
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BlobError {
    #[error("the first chunk is not a header")]
    NoHeader,
    #[error("a blob of {0} bytes; at most {MAX_BLOB_BYTES} are accepted")]
    TooLarge(u64),
    #[error("a chunk is out of place")]
    Misplaced,
    #[error("{actual} bytes arrived; the header announced {expected}")]
    Length { actual: u64, expected: u64 },
    #[error("the bytes arrived without a checksum")]
    NoChecksum,
    #[error("the checksum of the bytes differs from the sender's")]
    Checksum,
}

/// A model's weights take at most 4 GiB. A checkpoint adds a new head, Adam's two moments and an EMA.
const MAX_BLOB_BYTES: u64 = 20 << 30;

/// Checks the order and the length of a blob's chunks. The caller stores and hashes their data.
#[derive(Debug)]
pub struct Arrival {
    header: v1::BlobHeader,
    bytes: u64,
    xxh3: Option<u64>,
}

impl Arrival {
    pub fn begin(first: Option<v1::Chunk>) -> Result<Self, BlobError> {
        let Some(Part::Header(header)) = first.and_then(|chunk| chunk.part) else {
            return Err(BlobError::NoHeader);
        };
        if header.bytes > MAX_BLOB_BYTES {
            return Err(BlobError::TooLarge(header.bytes));
        }
        Ok(Self {
            header,
            bytes: 0,
            xxh3: None,
        })
    }

    pub fn header(&self) -> &v1::BlobHeader {
        &self.header
    }

    /// Returns the data in the next chunk, which are empty for the checksum.
    pub fn add(&mut self, chunk: v1::Chunk) -> Result<Bytes, BlobError> {
        match (chunk.part, self.xxh3) {
            (Some(Part::Data(data)), None) => {
                self.bytes += data.len() as u64;
                if self.bytes > self.header.bytes {
                    return Err(self.wrong_length());
                }
                Ok(data)
            }
            (Some(Part::Xxh3(xxh3)), None) => {
                self.xxh3 = Some(xxh3);
                Ok(Bytes::new())
            }
            _ => Err(BlobError::Misplaced),
        }
    }

    /// Checks that the blob is complete, and that its data, whose hash is `xxh3`, are those that were sent.
    pub fn finish(self, xxh3: u64) -> Result<v1::BlobHeader, BlobError> {
        if self.bytes != self.header.bytes {
            return Err(self.wrong_length());
        }
        if self.xxh3.ok_or(BlobError::NoChecksum)? != xxh3 {
            return Err(BlobError::Checksum);
        }
        Ok(self.header)
    }

    fn wrong_length(&self) -> BlobError {
        BlobError::Length {
            actual: self.bytes,
            expected: self.header.bytes,
        }
    }
}

/// Collects a blob in memory.
pub struct Assembly {
    arrival: Arrival,
    checksum: RunningHash,
    bytes: Vec<u8>,
}

impl From<Arrival> for Assembly {
    fn from(arrival: Arrival) -> Self {
        let mut bytes = Vec::new();
        // Reserved memory is used only as data arrive. If there is not that much, the buffer grows with them instead.
        let _ = bytes.try_reserve_exact(arrival.header.bytes as usize);
        Self {
            arrival,
            checksum: RunningHash::default(),
            bytes,
        }
    }
}

impl Assembly {
    pub fn begin(first: Option<v1::Chunk>) -> Result<Self, BlobError> {
        Arrival::begin(first).map(Self::from)
    }

    pub fn add(&mut self, chunk: v1::Chunk) -> Result<(), BlobError> {
        let data = self.arrival.add(chunk)?;
        self.checksum.add(&data);
        self.bytes.extend_from_slice(&data);
        Ok(())
    }

    /// Returns whether the blob's last chunk has arrived.
    pub fn is_whole(&self) -> bool {
        self.arrival.xxh3.is_some()
    }

    pub fn finish(self) -> Result<(v1::BlobHeader, Vec<u8>), BlobError> {
        Ok((self.arrival.finish(self.checksum.0.finish())?, self.bytes))
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    fn receive(chunks: impl IntoIterator<Item = v1::Chunk>) -> Result<Vec<u8>, BlobError> {
        let mut chunks = chunks.into_iter();
        let mut assembly = Assembly::begin(chunks.next())?;
        for chunk in chunks {
            assembly.add(chunk)?;
        }
        assembly.finish().map(|(_, bytes)| bytes)
    }

    fn header(bytes: u64) -> v1::BlobHeader {
        v1::BlobHeader {
            bytes,
            ..Default::default()
        }
    }

    #[test]
    fn a_blob_arrives_complete_or_not_at_all() {
        let bytes: Vec<u8> = (0..CHUNK_BYTES * 2 + 7).map(|i| (i % 251) as u8).collect();
        let sent: Vec<_> = chunks(v1::BlobHeader::default(), bytes.clone()).collect();
        assert_eq!(sent.len(), 5);
        let in_order = |order: &[usize]| receive(order.iter().map(|at| sent[*at].clone()));
        assert_eq!(in_order(&[0, 1, 2, 3, 4]), Ok(bytes));
        assert_eq!(in_order(&[1, 2, 3, 4]), Err(BlobError::NoHeader));
        for order in [&[0, 1, 2][..], &[0, 1, 2, 4], &[0, 1, 2, 3, 1, 4]] {
            assert!(matches!(in_order(order), Err(BlobError::Length { .. })));
        }
        assert_eq!(in_order(&[0, 1, 2, 3]), Err(BlobError::NoChecksum));
        assert_eq!(in_order(&[0, 2, 1, 3, 4]), Err(BlobError::Checksum));
        for order in [&[0, 0][..], &[0, 1, 2, 4, 3], &[0, 1, 2, 3, 4, 4]] {
            assert_eq!(in_order(order), Err(BlobError::Misplaced));
        }
    }

    #[test]
    fn an_absurd_length_is_refused_by_its_header() {
        let sent = streamed::<Infallible>(header(1 << 40), std::iter::empty()).flatten();
        assert_eq!(receive(sent), Err(BlobError::TooLarge(1 << 40)));
    }

    #[test]
    fn a_piece_is_taken_when_it_is_due_and_an_error_ends_the_blob_without_a_checksum() {
        let taken = Cell::new(0);
        let pieces = [
            Ok(vec![1]),
            Ok(vec![]),
            Ok(vec![2]),
            Err("lost"),
            Ok(vec![3]),
        ];
        let pieces = pieces.into_iter().inspect(|_| taken.set(taken.get() + 1));
        let sent = streamed(header(3), pieces).map(|chunk| (chunk.is_ok(), taken.get()));
        let expected = [(true, 0), (true, 1), (true, 3), (false, 4)];
        assert_eq!(Vec::from_iter(sent), expected);
    }
}
