//! Lists the entries of zip, tar and parquet files, so that images can be read without unpacking them.

pub(crate) mod convert;
mod pages;
pub(crate) mod parquet;
pub(crate) mod tar;
pub(crate) mod zip;
pub(crate) mod zip_name;

use std::ffi::OsStr;
use std::io::{self, Read};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use input::content::{SNIFF_BYTES, failed_download};
use input::file_name::to_text;
use input::text::{excerpt, printable};

use crate::extension::Companions;
use crate::extension::extension;
use crate::image_file::{Archive, Extent, MAX_BYTES};
use crate::storage::File;

/// The maximum length in bytes of an entry's path or label, which is Linux's `PATH_MAX`.
const MAX_NAME: usize = 4096;

/// The extensions of spreadsheets, arrays and tensors, whose files are zip files only inwardly.
const ZIPPED: [&str; 5] = ["xlsx", "ods", "npz", "pt", "pth"];

type Result<T> = std::result::Result<T, ArchiveError>;

/// The reason why an archive cannot be used, worded to follow its path.
#[derive(Debug, thiserror::Error)]
pub enum ArchiveError {
    #[error("cannot be read: {0}")]
    Io(#[from] io::Error),

    #[error("is truncated: download or copy it again")]
    Truncated,

    #[error("is damaged ({}): download or copy it again", shown(.0))]
    Damaged(String),

    /// The file is of another type. The string says which, and what to do about it.
    #[error("is {0}")]
    OtherType(&'static str),

    #[error(
        "is compressed with {0}, which allows no random access: decompress it to a plain .tar with \
         `{0} -d`, or unpack it"
    )]
    Compressed(&'static str),

    #[error("holds the path `{}`, which leaves the archive: pack it again with relative paths", shown(.0))]
    Outside(String),

    #[error("holds the link `{}`: pack the file itself instead, or unpack the archive", shown(.0))]
    Link(String),

    #[error("holds `{}`, which is encrypted: unpack the archive with its password", shown(.0))]
    Encrypted(String),

    #[error(
        "holds `{}`, which is packed with {method}: only stored and deflated entries are read, so unpack the \
         archive",
        shown(.name)
    )]
    Method { name: String, method: String },

    #[error(
        "holds `{}`, which unpacks to {size} bytes, more than the limit of {MAX_BYTES} for an image",
        shown(.name)
    )]
    TooLarge { name: String, size: u64 },

    /// The content is not a data set of labelled images. The string says why, and what to do about it.
    #[error("{}", printable(.0))]
    Content(String),

    #[error(
        "cannot be converted into `{}`: {source}; set FINETUNE_CACHE_DIR to a writable directory with room \
         for a copy of the images",
        .folder.display()
    )]
    Cache { folder: PathBuf, source: io::Error },
}

fn shown(text: &str) -> String {
    printable(&excerpt(text))
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Format {
    Zip,
    Tar,
    Parquet,
}

impl Format {
    /// Detects the format of a file from its first bytes, or else from its extension. Returns `None` if it is
    /// not an archive, and an error if it is one that cannot be read in place.
    pub(crate) fn of(file: &Path) -> Result<Option<Self>> {
        let mut start = Vec::new();
        (File::open(file)?.at(0).take(SNIFF_BYTES as u64)).read_to_end(&mut start)?;
        match start[..] {
            // This comes first, because a tar file starts with a name, which may look like any signature.
            _ if start.get(257..262) == Some(b"ustar") => Ok(Some(Self::Tar)),
            _ if ZIPPED.contains(&extension(file).as_str()) => Ok(None),
            [b'P', b'K', 3, 4, ..] => Ok(Some(Self::Zip)),
            [b'P', b'A', b'R', b'1', ..] => Ok(Some(Self::Parquet)),
            [0x1F, 0x8B, ..] => Err(ArchiveError::Compressed("gzip")),
            [b'B', b'Z', b'h', ..] => Err(ArchiveError::Compressed("bzip2")),
            [0xFD, b'7', b'z', b'X', b'Z', ..] => Err(ArchiveError::Compressed("xz")),
            [0x28, 0xB5, 0x2F, 0xFD, ..] => Err(ArchiveError::Compressed("zstd")),
            [b'7', b'z', 0xBC, 0xAF, ..] | [b'R', b'a', b'r', b'!', ..] => Err(
                ArchiveError::OtherType("a 7z or RAR archive, which is not read: unpack it"),
            ),
            _ if extension(file) == "arrow" => Err(ArchiveError::OtherType(
                "an Arrow file, which is not read: open its folder with `datasets.load_from_disk`, and write each \
                 split with `to_parquet`, as train.parquet and so on",
            )),
            _ => match (Self::named(file), failed_download(&start)) {
                (Some(_), Some(what)) => Err(ArchiveError::OtherType(what)),
                (format, _) => Ok(format),
            },
        }
    }

    /// Returns the format that the extension of `file` names.
    pub(crate) fn named(file: &Path) -> Option<Self> {
        match extension(file).as_str() {
            "zip" => Some(Self::Zip),
            "tar" => Some(Self::Tar),
            "parquet" => Some(Self::Parquet),
            _ => None,
        }
    }
}

/// The visible files and directories of a zip or tar file, in the order in which it stores them.
pub(crate) struct Listing {
    pub(crate) archive: Archive,
    pub(crate) entries: Vec<Entry>,
    /// The DICOM files and arrays that are left out of `entries`, because they accompany other images.
    pub(crate) companions: Vec<Entry>,
    /// The first image whose name is stored in an unknown code page, and so may be garbled.
    pub(crate) legacy_name: Option<String>,
}

impl Listing {
    pub(crate) fn new(archive: Archive, mut entries: Vec<Entry>) -> Self {
        let companions = crate::extension::take_companions(
            &mut entries,
            |entry| &entry.name,
            crate::extension::is_image,
        );
        Self {
            archive,
            entries,
            companions,
            legacy_name: None,
        }
    }

    /// Puts the companions back among the entries, if `rule` keeps them.
    pub(crate) fn apply(&mut self, rule: Companions) {
        if rule == Companions::Kept && !self.companions.is_empty() {
            self.entries.append(&mut self.companions);
            self.entries.sort_by_key(|entry| entry.extent.offset);
        }
    }
}

#[derive(Clone)]
pub(crate) struct Entry {
    /// The relative path, with `/` as the separator. The path of a directory ends with one.
    pub(crate) name: String,
    pub(crate) size: u64,
    pub(crate) extent: Extent,
}

/// Opens an archive for listing.
fn open(path: &Path) -> io::Result<(File, Archive)> {
    let file = File::open(path)?;
    let archive = Archive {
        path: to_text(path.as_os_str()),
        length: file.size(),
    };
    Ok((file, archive))
}

/// Returns the name of an [`Entry`] for the path that an archive stores. Returns `None` for the root, and for
/// a hidden entry, which a directory walk would not see either.
fn entry_name(stored: &[u8], is_directory: bool) -> Result<Option<String>> {
    let stored = to_text(OsStr::from_bytes(stored));
    if stored.len() > MAX_NAME || stored.contains('\0') {
        return Err(ArchiveError::Damaged(format!("invalid path {stored}")));
    }
    let (mut name, mut hidden) = (String::with_capacity(stored.len() + 1), false);
    for part in stored.split('/').filter(|part| !matches!(*part, "" | ".")) {
        if part == ".."
            || matches!(
                stored.as_bytes(),
                [b'/', ..] | [b'A'..=b'Z', b':', b'/', ..]
            )
        {
            return Err(ArchiveError::Outside(stored.clone()));
        }
        hidden |= part.starts_with('.');
        name.push_str(part);
        name.push('/');
    }
    if !is_directory {
        name.pop();
    }
    Ok((!hidden && !name.is_empty()).then_some(name))
}

/// Refuses an image that is larger than [`MAX_BYTES`].
fn check_size(name: &str, size: u64) -> Result<()> {
    if size > MAX_BYTES {
        let name = name.to_owned();
        return Err(ArchiveError::TooLarge { name, size });
    }
    Ok(())
}
