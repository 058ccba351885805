//! Unpacks the images of Caltech101 atomically: they are extracted into a temporary directory and then
//! renamed into place. The `tar` crate writes nothing outside that directory.

use std::fs::File;
use std::io::{self, BufReader, Read};
use std::path::Path;

use anyhow::{Error, anyhow};
use flate2::read::MultiGzDecoder;
use zip::ZipArchive;

use super::sources::CALTECH101_FOLDER;
use super::{is_disk_error, unwritable};

/// The name of the temporary directory for unpacking. A killed process may leave it behind.
const SCRATCH: &str = ".unpacking";
/// The file name of the image archive inside CaltechDATA's zip file, at any depth.
const INNER_ARCHIVE: &str = "101_ObjectCategories.tar.gz";

/// Unpacks `archive`, which is CaltechDATA's zip file or the `.tar.gz` inside it, to
/// `place/101_ObjectCategories`. The caller must hold the lock on `place`.
pub(super) fn unpack(archive: &Path, place: &Path) -> Result<(), Error> {
    let scratch = place.join(SCRATCH);
    // Remove any leftovers of a killed process.
    let _ = std::fs::remove_dir_all(&scratch);
    let result = (|| {
        std::fs::create_dir(&scratch)?;
        unpack_zip_or_gzip(archive, &scratch)?;
        let images = scratch.join(CALTECH101_FOLDER);
        if !images.is_dir() {
            return Err(io::Error::other(format!(
                "it holds no folder {CALTECH101_FOLDER}"
            )));
        }
        // One `syncfs` replaces an `fsync` for each of thousands of files.
        rustix::fs::syncfs(File::open(&images)?)?;
        std::fs::rename(images, place.join(CALTECH101_FOLDER))
    })();
    let _ = std::fs::remove_dir_all(&scratch);
    result.map_err(|error| {
        if is_disk_error(&error) {
            return unwritable(place)(error);
        }
        let archive = archive.display();
        anyhow!("{archive} is not the expected archive: {error}; remove it and fetch again")
    })
}

fn unpack_zip_or_gzip(archive: &Path, into: &Path) -> io::Result<()> {
    let file = BufReader::new(File::open(archive)?);
    let Ok(mut zip) = ZipArchive::new(file) else {
        return unpack_tar_gz(File::open(archive)?, into);
    };
    let name = zip
        .file_names()
        .flatten()
        .find(|name| name.rsplit('/').next() == Some(INNER_ARCHIVE))
        .ok_or_else(|| io::Error::other(format!("it holds no {INNER_ARCHIVE}")))?
        .into_owned();
    unpack_tar_gz(zip.by_name(&name)?, into)
}

fn unpack_tar_gz(bytes: impl Read, into: &Path) -> io::Result<()> {
    let mut archive = tar::Archive::new(MultiGzDecoder::new(bytes));
    for entry in archive.entries()? {
        let mut entry = entry?;
        let path = entry.path()?.into_owned();
        let is_image = path
            .strip_prefix(".")
            .unwrap_or(&path)
            .starts_with(CALTECH101_FOLDER);
        if is_image && !is_finder_metadata(&path) {
            entry.unpack_in(into)?;
        }
    }
    // Read to the end, because the gzip checksum follows the last entry.
    io::copy(&mut archive.into_inner(), &mut io::sink())?;
    Ok(())
}

/// Returns whether `path` is a `._name` or `.DS_Store` metadata file, which macOS adds to archives.
fn is_finder_metadata(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    name.starts_with("._") || name == ".DS_Store"
}
