//! Reads the bytes of one image, which is a file of its own or a byte range of an archive.
//!
//! Each read opens and closes its file. Threads therefore share no state, and the number of open files does
//! not depend on the number of shards.

use std::fs::File;
use std::io::{self, Read};

use deflate64::Deflate64Decoder;
use flate2::Crc;
use flate2::bufread::DeflateDecoder;
use input::file_name::to_path;
use serde::{Deserialize, Serialize};

use crate::storage;

/// The maximum size of an image file in bytes. For an entry of an archive, it limits the inflated size.
pub const MAX_BYTES: u64 = 256 << 20;

/// The length of a zip entry's local header without its name and extra fields (APPNOTE.TXT, 4.3.7).
const LOCAL_HEADER: usize = 30;
/// The number of bytes that usually suffices for a local header with its name and extra fields.
const WHOLE_HEADER: u64 = 1024;
/// The number of bytes that suffices for the Huffman tables at the start of a deflate stream.
const TABLES: usize = 4096;

/// The reason why an image's bytes cannot be read, worded to follow its path.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// The file or its archive is missing, unreadable or changed. The image itself may be sound.
    #[error("cannot be read: {0}")]
    Io(#[source] io::Error),
    /// The bucket has failed, or the object has changed. That says nothing about the image, which must not be skipped.
    #[error("cannot be read: {0}")]
    Bucket(#[from] bucket::Error),
    /// The file is larger than [`MAX_BYTES`].
    #[error("has {0} bytes, more than the limit of {MAX_BYTES}")]
    TooManyBytes(u64),
    /// The archive is readable, but this entry is not what its directory says.
    #[error("is damaged in its archive: {0}")]
    Damaged(&'static str),
}

impl From<io::Error> for ReadError {
    fn from(error: io::Error) -> Self {
        error.downcast().map_or_else(Self::Io, Self::Bucket)
    }
}

/// An image that any process of this machine can read without listing its archive again. The serialised form
/// of a plain file is its path. Paths are encoded by [`input::file_name`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum ImageFile {
    Plain(String),
    Archived(ArchivedFile),
}

/// An entry of an archive.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArchivedFile {
    /// The path for messages, which treats the archive as a directory.
    pub(crate) path: String,
    pub(crate) archive: Archive,
    pub(crate) extent: Extent,
    /// The size in bytes after inflating.
    pub(crate) size: u64,
}

/// A file that holds images.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Archive {
    pub(crate) path: String,
    /// The length of the file when it was listed.
    pub(crate) length: u64,
}

impl Archive {
    /// Returns the entry with this extent and size, which messages call `path`.
    pub(crate) fn file(&self, path: String, extent: Extent, size: u64) -> ImageFile {
        ImageFile::Archived(ArchivedFile {
            path,
            archive: self.clone(),
            extent,
            size,
        })
    }
}

/// The bytes of an entry in its archive.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Extent {
    /// The position of the bytes in a tar file, or of their local header in a zip file.
    pub(crate) offset: u64,
    pub(crate) length: u32,
    pub(crate) packing: Packing,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Packing {
    Tar,
    Zip { method: Method, crc: u32 },
}

/// The compression of a zip entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Method {
    Stored,
    Deflate,
    /// Windows Explorer uses it for large archives.
    Deflate64,
}

impl ImageFile {
    /// Returns the path that names the image in messages, such as `photos.zip/cat/1.jpg`.
    pub fn path(&self) -> &str {
        match self {
            Self::Plain(path) | Self::Archived(ArchivedFile { path, .. }) => path,
        }
    }

    pub fn is_in_bucket(&self) -> bool {
        bucket::is_url(self.path())
    }

    /// Returns the size in bytes, or `None` if there is no such file.
    pub(crate) fn size(&self) -> Option<u64> {
        match self {
            Self::Plain(path) => storage::size(&to_path(path)),
            Self::Archived(entry) => Some(entry.size),
        }
    }

    /// Returns all bytes of the image, of which there are at most [`MAX_BYTES`].
    pub fn read(&self) -> Result<Vec<u8>, ReadError> {
        match self {
            Self::Plain(path) => {
                if let Some(object) = storage::object(path.as_ref())? {
                    within_limit(object.size())?;
                    return Ok(object.read(0, MAX_BYTES)?.into());
                }
                let file = File::open(to_path(path))?;
                let length = within_limit(file.metadata()?.len())?;
                // Enforce the limit even if the file grows while it is read.
                Ok(first(file, MAX_BYTES, length)?)
            }
            Self::Archived(entry) => entry.read(),
        }
    }

    /// Returns at most the first `bytes` bytes of the image, without verifying its checksum.
    pub fn start(&self, bytes: usize) -> Result<Vec<u8>, ReadError> {
        match self {
            Self::Plain(path) => match storage::object(path.as_ref())? {
                Some(object) => Ok(object.read(0, bytes as u64)?.into()),
                None => Ok(first(File::open(to_path(path))?, bytes as u64, bytes)?),
            },
            Self::Archived(entry) => {
                let start = entry.unpack(bytes + TABLES, bytes);
                let mut start = start.or_else(|_| entry.read())?;
                start.truncate(bytes);
                Ok(start)
            }
        }
    }
}

impl ArchivedFile {
    fn read(&self) -> Result<Vec<u8>, ReadError> {
        let size = within_limit(self.size)?;
        // One byte more reveals an entry that inflates beyond its declared size.
        let bytes = self.unpack(usize::MAX, size + 1)?;
        if bytes.len() != size {
            return Err(ReadError::Damaged(
                "it does not inflate to its declared size",
            ));
        }
        if let Packing::Zip { crc, .. } = self.extent.packing {
            let mut found = Crc::new();
            found.update(&bytes);
            if found.sum() != crc {
                return Err(ReadError::Damaged("its CRC-32 is wrong"));
            }
        }
        Ok(bytes)
    }

    /// Reads at most `read` bytes of the extent. If they are deflated, inflates them to at most `inflated`.
    fn unpack(&self, read: usize, inflated: usize) -> Result<Vec<u8>, ReadError> {
        let file = storage::File::open(&to_path(&self.archive.path))?;
        let (now, was) = (file.size(), self.archive.length);
        if now != was {
            let changed = format!("its archive has {now} bytes, and had {was} when it was listed");
            return Err(io::Error::other(changed).into());
        }
        let range = |offset: u64, length: usize| {
            if offset.saturating_add(length as u64) > was {
                return Err(ReadError::Damaged("it ends beyond the archive"));
            }
            let mut bytes = vec![0; length];
            file.read_exact_at(&mut bytes, offset)?;
            Ok(bytes)
        };
        let (offset, length) = (self.extent.offset, read.min(self.extent.length as usize));
        let Packing::Zip { method, .. } = self.extent.packing else {
            return range(offset, length);
        };
        file.will_read(offset, WHOLE_HEADER + length as u64)?;
        let header = range(offset, LOCAL_HEADER)?;
        let [b'P', b'K', 3, 4, .., a, b, c, d] = header[..] else {
            return Err(ReadError::Damaged("its header is missing"));
        };
        let [name, extra] = [[a, b], [c, d]].map(|field| u64::from(u16::from_le_bytes(field)));
        let bytes = range(offset + LOCAL_HEADER as u64 + name + extra, length)?;
        let (packed, limit) = (&bytes[..], inflated as u64);
        match method {
            Method::Stored => return Ok(bytes),
            Method::Deflate => first(DeflateDecoder::new(packed), limit, inflated),
            Method::Deflate64 => first(Deflate64Decoder::with_buffer(packed), limit, inflated),
        }
        .map_err(|_| ReadError::Damaged("it cannot be inflated"))
    }
}

fn within_limit(size: u64) -> Result<usize, ReadError> {
    if size > MAX_BYTES {
        return Err(ReadError::TooManyBytes(size));
    }
    Ok(size as usize)
}

/// Reads at most `limit` bytes, into a buffer with room for the `expected` number.
fn first(reader: impl Read, limit: u64, expected: usize) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::with_capacity(expected);
    reader.take(limit).read_to_end(&mut bytes)?;
    Ok(bytes)
}
