//! A stand-in for `zip` 9, substituted through `[patch.crates-io]`. tch requests that version with all
//! features, which would build unused compression libraries and ciphers, twice. This crate offers the
//! workspace's version of `zip` under the names and signatures that tch and torch-sys use.

use std::io::{self, Read, Seek};
use std::path::PathBuf;

pub use current::{CompressionMethod, ZipWriter, result, write};

use result::ZipResult;

/// An archive that is being read.
pub struct ZipArchive<R>(current::ZipArchive<R>);

#[expect(clippy::len_without_is_empty, reason = "tch calls only `len`")]
impl<R: Read + Seek> ZipArchive<R> {
    /// Reads the directory of an archive.
    pub fn new(reader: R) -> ZipResult<Self> {
        current::ZipArchive::new(reader).map(Self)
    }

    /// Returns the number of entries.
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Opens an entry.
    pub fn by_index(&mut self, index: usize) -> ZipResult<ZipFile<'_, R>> {
        self.0.by_index(index).map(ZipFile)
    }
}

/// An entry of an archive.
pub struct ZipFile<'a, R: Read>(current::read::ZipFile<'a, R>);

impl<R: Read> ZipFile<'_, R> {
    /// Returns the entry's name. Only version 9, which decodes names late, can fail here.
    pub fn name(&self) -> ZipResult<&str> {
        Ok(self.0.name())
    }

    /// Returns the entry's name as a relative path.
    pub fn mangled_name(&self) -> ZipResult<PathBuf> {
        Ok(self.0.mangled_name())
    }

    /// Returns whether the entry is a directory.
    pub fn is_dir(&self) -> bool {
        self.0.is_dir()
    }

    /// Returns the entry's unpacked size in bytes.
    pub fn size(&self) -> u64 {
        self.0.size()
    }
}

impl<R: Read> Read for ZipFile<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read(buffer)
    }
}
