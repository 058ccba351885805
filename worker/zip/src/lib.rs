//! A stand-in for `zip` 0.6, substituted through `[patch.crates-io]`. tch requests that version with all
//! features, which would build unused C libraries for zstd and bzip2, and ciphers, twice. This crate
//! re-exports the workspace's version of `zip` under the names that tch uses.

pub use current::{CompressionMethod, ZipArchive, ZipWriter, result};

/// Options for writing an archive.
pub mod write {
    /// File options without extra fields, the only kind in version 0.6.
    pub type FileOptions = current::write::SimpleFileOptions;
}
