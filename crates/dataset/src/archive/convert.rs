//! Converts the images of a parquet file once into a tar file in the cache directory. Parquet compresses pages of
//! many rows together, so its images cannot be read one at a time.

use std::fs::{self, File};
use std::io::{self, BufWriter, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use data_encoding::HEXLOWER;
use sha2::{Digest, Sha256};

use super::parquet::Parquet;
use super::{ArchiveError, Listing, Result, check_size};
use crate::extension::is_image;
use crate::storage;

/// The subdirectory of the cache directory that holds the converted files.
const FOLDER: &str = "parquet";
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

static PRINTS: AtomicBool = AtomicBool::new(false);

/// Makes this process print the progress of converting parquet files to standard error, instead of logging it.
pub fn print_progress() {
    PRINTS.store(true, Ordering::Relaxed);
}

/// The conversion of several parquet files, which may run in parallel.
pub(crate) struct Conversion {
    folder: PathBuf,
    rows: usize,
    /// The number of rows done, and the time of the last line about them.
    progress: Mutex<(usize, Option<Instant>)>,
}

impl Conversion {
    /// Prepares to convert files that have `rows` rows together.
    pub(crate) fn new(cache_dir: &Path, rows: usize) -> Self {
        Self {
            folder: cache_dir.join(FOLDER),
            rows,
            progress: Mutex::default(),
        }
    }

    /// Lists the image of each row of `table`, which is the file `path`, converting its `column` if necessary.
    pub(crate) fn images(&self, path: &Path, table: &Parquet, column: usize) -> Result<Listing> {
        let converted = self.ensure(path, table, column)?;
        match images_in(&converted) {
            Ok(listing) if listing.entries.len() == table.rows() => Ok(listing),
            Err(ArchiveError::Io(error)) => Err(self.unwritable(error)),
            _ => Err(ArchiveError::Content(format!(
                "has a damaged copy in the cache: delete `{}`",
                converted.display()
            ))),
        }
    }

    /// Returns the path of the converted file, which appears only once it is complete. Of several processes,
    /// one converts, and the others wait for it.
    pub(crate) fn ensure(&self, path: &Path, table: &Parquet, column: usize) -> Result<PathBuf> {
        let stem = self.folder.join(key(path)?);
        // Without the extension `.tar`, it is not taken for a shard if the cache lies in the data directory.
        let converted = stem.with_extension(format!("{column}.images"));
        if !converted.exists() {
            let lock = fs::create_dir_all(&self.folder)
                .and_then(|()| File::create(converted.with_extension("lock")))
                .map_err(|error| self.unwritable(error))?;
            lock.lock().map_err(|error| self.unwritable(error))?;
            if !converted.exists() {
                let partial = converted.with_extension("partial");
                let written = self.write(table, column, &partial).and_then(|()| {
                    atomic_file::commit(&partial, &converted)
                        .map_err(|error| self.unwritable(error))
                });
                if written.is_err() {
                    // The next conversion overwrites a file that cannot be removed.
                    let _ = fs::remove_file(&partial);
                }
                return written.map(|()| converted);
            }
        }
        self.advance(table.rows(), false);
        Ok(converted)
    }

    fn write(&self, table: &Parquet, column: usize, partial: &Path) -> Result<()> {
        let mut options = File::options();
        // Other users may have no access to the parquet file.
        options.create(true).write(true).truncate(true).mode(0o600);
        let file = options
            .open(partial)
            .map_err(|error| self.unwritable(error))?;
        let mut tar = tar::Builder::new(BufWriter::with_capacity(1 << 20, &file));
        // The keys have one length, so that they sort like the rows.
        let digits = table.rows().to_string().len();
        let mut row = 0;
        self.advance(0, true);
        table.each_image(column, |image| {
            let name = format!("{row:0digits$}.{}", extension_of(image));
            check_size(&name, image.len() as u64)?;
            append(&mut tar, &name, image).map_err(|error| self.unwritable(error))?;
            row += 1;
            self.advance(1, true);
            Ok(())
        })?;
        (tar.into_inner().and_then(|mut writer| writer.flush()))
            .map_err(|error| self.unwritable(error))
    }

    /// Counts `rows` as done. While `converting`, reports the progress at the start and then at intervals.
    fn advance(&self, rows: usize, converting: bool) {
        let Ok(mut progress) = self.progress.lock() else {
            return;
        };
        let (done, said) = &mut *progress;
        *done += rows;
        if !converting || said.is_some_and(|said| said.elapsed() < PROGRESS_INTERVAL) {
            return;
        }
        *said = Some(Instant::now());
        let (all, folder) = (self.rows, self.folder.display());
        let line = format!("converting parquet files once into {folder}: {done} of {all} rows");
        if PRINTS.load(Ordering::Relaxed) {
            // A closed terminal must not end the conversion.
            let _ = writeln!(io::stderr(), "{line}");
        } else {
            tracing::info!("{line}");
        }
    }

    fn unwritable(&self, source: io::Error) -> ArchiveError {
        let folder = self.folder.clone();
        ArchiveError::Cache { folder, source }
    }
}

fn images_in(converted: &Path) -> Result<Listing> {
    let mut listing = super::tar::list(converted, usize::MAX)?;
    listing.entries.retain(|entry| is_image(&entry.name));
    Ok(listing)
}

/// Returns a name that changes with the path, the size and the modification time of a file, or the ETag of an object.
fn key(path: &Path) -> io::Result<String> {
    if let Some(object) = storage::object(path)? {
        return Ok(HEXLOWER.encode(&Sha256::digest(object.identity())[..16]));
    }
    let metadata = fs::metadata(path)?;
    let mut hash = Sha256::new();
    hash.update(fs::canonicalize(path)?.as_os_str().as_encoded_bytes());
    hash.update(metadata.len().to_le_bytes());
    hash.update(metadata.mtime().to_le_bytes());
    hash.update(metadata.mtime_nsec().to_le_bytes());
    Ok(HEXLOWER.encode(&hash.finalize()[..16]))
}

fn append(tar: &mut tar::Builder<impl Write>, name: &str, bytes: &[u8]) -> io::Result<()> {
    let mut header = tar::Header::new_ustar();
    header.set_size(bytes.len() as u64);
    header.set_mode(0o644);
    tar.append_data(&mut header, name, bytes)
}

/// Returns the extension for an image's name. Bytes of no known format get that of a JPEG, so that they are
/// listed and the decoder reports them.
fn extension_of(image: &[u8]) -> &'static str {
    match image {
        [0x89, b'P', b'N', b'G', ..] => "png",
        [b'R', b'I', b'F', b'F', ..] => "webp",
        [b'G', b'I', b'F', ..] => "gif",
        [b'B', b'M', ..] => "bmp",
        [b'I', b'I', ..] | [b'M', b'M', ..] => "tif",
        [b'P', b'1'..=b'7', ..] => "ppm",
        _ => "jpg",
    }
}
