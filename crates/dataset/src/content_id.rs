//! Identifies an image by its bytes, so that it is recognised after it has been renamed or moved.

use std::fmt::{self, Display, Formatter};

use serde::{Deserialize, Serialize};
use twox_hash::XxHash3_64;

use crate::image_file::{ImageFile, ReadError};

/// It is written as `xxh3-CHECKSUM-SIZE`, which no spreadsheet takes for a number. The size lets a search skip most
/// files without reading them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct ContentId {
    /// The XXH3 hash, as in a run's `files.jsonl`.
    pub checksum: u64,
    pub size: u64,
}

impl ContentId {
    pub fn of(bytes: &[u8]) -> Self {
        Self {
            checksum: XxHash3_64::oneshot(bytes),
            size: bytes.len() as u64,
        }
    }

    pub fn read(image: &ImageFile) -> Result<Self, ReadError> {
        Ok(Self::of(&image.read()?))
    }

    pub fn parse(text: &str) -> Option<Self> {
        let (checksum, size) = text.strip_prefix("xxh3-")?.split_once('-')?;
        Some(Self {
            checksum: u64::from_str_radix(checksum, 16).ok()?,
            size: size.parse().ok()?,
        })
    }
}

impl Display for ContentId {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        write!(f, "xxh3-{:016x}-{}", self.checksum, self.size)
    }
}

impl TryFrom<String> for ContentId {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        Self::parse(&text).ok_or("not the id of an image")
    }
}

impl From<ContentId> for String {
    fn from(id: ContentId) -> Self {
        id.to_string()
    }
}
