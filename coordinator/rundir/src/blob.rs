//! A file uploaded by a worker, complete and verified, held in memory until it is written.

use std::fmt;

pub struct Blob {
    bytes: Vec<u8>,
    sha256: [u8; 32],
    _permit: Option<Box<dyn Send + Sync>>,
}

impl Blob {
    /// Wraps `bytes` with their SHA-256. The caller must have verified the checksum, which is not computed
    /// again.
    pub fn verified(bytes: Vec<u8>, sha256: [u8; 32]) -> Self {
        Self {
            bytes,
            sha256,
            _permit: None,
        }
    }

    /// Attaches `permit`, which is released when the blob is dropped.
    pub fn holding(self, permit: impl Send + Sync + 'static) -> Self {
        Self {
            _permit: Some(Box::new(permit)),
            ..self
        }
    }

    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    pub fn sha256(&self) -> &[u8; 32] {
        &self.sha256
    }
}

impl fmt::Debug for Blob {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Blob of {} bytes", self.bytes.len())
    }
}
