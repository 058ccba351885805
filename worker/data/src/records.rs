//! The storage of the feature cache: one record per image, in a file that the workers of a host can share
//! without a lock.
//!
//! All records have the same length and are stored in manifest order. Each ends with a checksum of its bytes
//! combined with a key, so a record counts as missing if it has another key, or was partly written by a busy
//! or dead worker. The file is not memory-mapped, so a full disk causes an error instead of a signal.

use std::fs::{File, OpenOptions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;

use super::{available_memory, checksum};

/// The maximum number of bytes that one worker stores in the temporary directory. The file system does not
/// report a Kubernetes volume's `sizeLimit`, and a pod that exceeds it is evicted.
const MAX_TEMPORARY_BYTES: u64 = 4 << 30;
/// The bytes of memory reserved for training, because most records are written before the first step
/// allocates its own.
const RESERVE: u64 = 2 << 30;
/// The file system type of tmpfs, which keeps files in memory; see statfs(2).
const TMPFS_MAGIC: rustix::fs::FsWord = 0x0102_1994;
const CHECKSUM_BYTES: usize = size_of::<u64>();

/// A file of per-image records. Any record may be missing, so callers must be able to recompute it.
#[derive(Debug)]
pub struct Records {
    file: File,
    /// The offset of the first record. The bytes before it belong to the image cache.
    start: u64,
    most: u64,
}

impl Records {
    /// Opens the records that follow the first `start` bytes of an existing file.
    pub fn shared(path: &Path, start: u64) -> io::Result<Self> {
        let file = OpenOptions::new().read(true).write(true).open(path)?;
        let most = u64::MAX;
        Ok(Self { file, start, most })
    }

    /// Creates records in an unnamed temporary file. The kernel's page cache keeps as much in memory as fits.
    pub fn temporary() -> io::Result<Self> {
        Ok(Self {
            file: tempfile::tempfile()?,
            start: 0,
            most: MAX_TEMPORARY_BYTES,
        })
    }

    /// Returns the record of an image, if a complete one with this length and key exists.
    pub fn get(&self, key: u64, image: u32, length: usize) -> Option<Vec<u8>> {
        let mut bytes = vec![0; length + CHECKSUM_BYTES];
        let at = self.place(image, length);
        self.file.read_exact_at(&mut bytes, at).ok()?;
        let found = bytes.split_off(length);
        (found == keyed_checksum(key, &bytes)).then_some(bytes)
    }

    /// Writes the record of an image.
    ///
    /// # Errors
    /// Fails on an I/O error, or once the records use as much space as remains free or reach their size
    /// limit.
    pub fn put(&self, key: u64, image: u32, bytes: &[u8]) -> io::Result<()> {
        let taken = (self.file.metadata()?.blocks() * 512).saturating_sub(self.start);
        if taken >= self.free()?.min(self.most) {
            let words = format!("it has reached its size limit at {} MiB", taken >> 20);
            return Err(io::Error::new(ErrorKind::QuotaExceeded, words));
        }
        let record = [bytes, &keyed_checksum(key, bytes)].concat();
        (self.file).write_all_at(&record, self.place(image, bytes.len()))
    }

    /// Deletes all records and frees their space.
    pub fn clear(&self) -> io::Result<()> {
        self.file.set_len(self.start)
    }

    fn place(&self, image: u32, length: usize) -> u64 {
        self.start + u64::from(image) * (length + CHECKSUM_BYTES) as u64
    }

    fn free(&self) -> io::Result<u64> {
        let system = rustix::fs::fstatfs(&self.file)?;
        let free = system.f_bavail.saturating_mul(system.f_bsize as u64);
        let memory = (system.f_type == TMPFS_MAGIC).then(available_memory);
        let memory = memory.flatten().unwrap_or(u64::MAX);
        Ok(free.min(memory.saturating_sub(RESERVE)))
    }
}

fn keyed_checksum(key: u64, bytes: &[u8]) -> [u8; CHECKSUM_BYTES] {
    (checksum::of(bytes).get() ^ key).to_le_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_worker_finds_whole_records_of_its_key_and_no_others() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "pixels").unwrap();
        let [one, other] = [(); 2].map(|()| Records::shared(file.path(), 6).unwrap());
        one.put(7, 1, b"ant").unwrap();
        one.put(7, 2, b"bee").unwrap();
        one.file.write_all_at(b"s", one.place(2, 3)).unwrap();
        let found = [0, 1, 2, 3].map(|image| other.get(7, image, 3));
        assert_eq!(found, [None, Some(b"ant".to_vec()), None, None]);
        assert_eq!(other.get(8, 1, 3), None);
        other.clear().unwrap();
        assert_eq!(std::fs::read(&file).unwrap(), b"pixels");
    }

    #[test]
    fn at_the_limit_new_records_are_refused_and_old_ones_stay() {
        let mut records = Records::temporary().unwrap();
        records.most = 1 << 20;
        let bytes: Vec<u8> = (0..1_u32 << 18)
            .flat_map(|at| keyed_checksum(0, &at.to_le_bytes()))
            .collect();
        records.put(1, 900, &bytes).unwrap();
        let refused = records.put(1, 0, &bytes).unwrap_err();
        assert_eq!(refused.kind(), ErrorKind::QuotaExceeded);
        assert!(records.get(1, 900, bytes.len()) == Some(bytes));
    }
}
