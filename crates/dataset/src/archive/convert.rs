//! Converts a parquet file once into a WebDataset shard in the cache directory. Parquet compresses pages of
//! many rows together, so its images cannot be read one at a time.

use std::fs::{self, File};
use std::io::{self, BufWriter, Write};
use std::os::unix::fs::MetadataExt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use sha2::{Digest, Sha256};

use super::parquet::Table;
use super::webdataset::{self, Shard};
use super::{ArchiveError, check_size};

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

    /// Returns the images of a parquet file as a shard, converting the file if necessary.
    pub(crate) fn shard(&self, path: &Path) -> Result<Shard, ArchiveError> {
        let table = Table::open(path)?;
        let converted = self.ensure(path)?;
        let mut shard = webdataset::read(&converted).map_err(|error| match error {
            ArchiveError::Io(error) => self.unwritable(error),
            _ => ArchiveError::Content(format!(
                "has a damaged copy in the cache: delete `{}`",
                converted.display()
            )),
        })?;
        for class in &mut shard.classes {
            table.name(class)?;
        }
        shard.unlabelled = table.rows().saturating_sub(shard.labels.len());
        Ok(shard)
    }

    /// Returns the path of the converted file, which appears only once it is complete. Of several processes,
    /// one converts, and the others wait for it.
    pub(crate) fn ensure(&self, path: &Path) -> Result<PathBuf, ArchiveError> {
        let table = Table::open(path)?;
        // Without the extension `.tar`, it is not taken for a shard if the cache lies in the data directory.
        let converted = self.folder.join(key(path)?).with_extension("converted");
        if !converted.exists() {
            let lock = fs::create_dir_all(&self.folder)
                .and_then(|()| File::create(converted.with_extension("lock")))
                .map_err(|error| self.unwritable(error))?;
            lock.lock().map_err(|error| self.unwritable(error))?;
            if !converted.exists() {
                let partial = converted.with_extension("partial");
                let written = self.write(&table, &partial).and_then(|()| {
                    fs::rename(&partial, &converted).map_err(|error| self.unwritable(error))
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

    fn write(&self, table: &Table, partial: &Path) -> Result<(), ArchiveError> {
        let file = File::create(partial).map_err(|error| self.unwritable(error))?;
        let mut tar = tar::Builder::new(BufWriter::with_capacity(1 << 20, &file));
        // The keys have one length, so that they sort like the rows.
        let digits = table.rows().to_string().len();
        let (mut written, mut empty) = (0, 0);
        self.advance(0, true);
        let row = |row: usize, label: &str, image: &[u8]| {
            let name = format!("{row:0digits$}.{}", extension_of(image));
            check_size(&name, image.len() as u64)?;
            append(&mut tar, &format!("{row:0digits$}.cls"), label.as_bytes())
                .and_then(|()| append(&mut tar, &name, image))
                .map_err(|error| self.unwritable(error))?;
            (written, empty) = (written + 1, empty + usize::from(image.is_empty()));
            self.advance(1, true);
            Ok(())
        };
        // The decoders of the `parquet` crate panic on some damaged pages.
        catch_unwind(AssertUnwindSafe(|| table.each_row(row)))
            .unwrap_or_else(|_| Err(ArchiveError::Damaged("a page is invalid".to_owned())))?;
        if written > 0 && empty == written {
            return Err(ArchiveError::Content(
                "holds the paths of its images, but not their bytes: name the folder of the images instead"
                    .to_owned(),
            ));
        }
        self.advance(table.rows().saturating_sub(written), true);
        (tar.into_inner().and_then(|mut writer| writer.flush()))
            .and_then(|()| file.sync_all())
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

/// Returns a name that changes with the path, the size and the modification time of a file.
fn key(path: &Path) -> io::Result<String> {
    let metadata = fs::metadata(path)?;
    let mut hash = Sha256::new();
    hash.update(fs::canonicalize(path)?.as_os_str().as_encoded_bytes());
    hash.update(metadata.len().to_le_bytes());
    hash.update(metadata.mtime().to_le_bytes());
    hash.update(metadata.mtime_nsec().to_le_bytes());
    Ok(format!("{:.32x}", hash.finalize()))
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
