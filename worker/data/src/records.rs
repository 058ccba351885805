//! The storage of the image cache and the feature cache: one record per image, in a file that the workers of a
//! machine share without a lock.
//!
//! All records have the same length and are stored in manifest order. Each ends with a checksum of its bytes
//! combined with a key, so a record counts as missing if it has another key, or was partly written by a busy
//! or dead worker. The file is not memory-mapped, so a full disk causes an error instead of a signal.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::fs::{FileExt, MetadataExt};

use rustix::buffer::spare_capacity;

use super::{available_memory, checksum};

/// The maximum number of bytes on a disk. The file system does not report a Kubernetes volume's `sizeLimit`,
/// and a pod that exceeds it is evicted.
const MAX_DISK_BYTES: u64 = 4 << 30;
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
    /// A hash of the records' owner, which is part of every key.
    owner: u64,
    /// The position of the first image's record in the file.
    start: u64,
}

impl Records {
    /// Uses `file` for the records of `owner`, such as a run. Those of other owners count as missing.
    pub fn new(file: File, owner: &str) -> Self {
        let owner = checksum::of(owner.as_bytes()).get();
        Self {
            file,
            owner,
            start: 0,
        }
    }

    /// Leaves the first `start` bytes of the file to others.
    #[must_use]
    pub fn starting_at(self, start: u64) -> Self {
        Self { start, ..self }
    }

    /// Returns the bytes that a record of `length` bytes takes in the file.
    pub(crate) fn size(length: usize) -> u64 {
        (length + CHECKSUM_BYTES) as u64
    }

    /// Returns the record of an image, if a complete one with this length and key exists.
    pub fn get(&self, key: u64, image: u32, length: usize) -> Option<Vec<u8>> {
        let at = self.start + u64::from(image) * Self::size(length);
        let mut found = [0; CHECKSUM_BYTES];
        (self.file.read_exact_at(&mut found, at + length as u64)).ok()?;
        // A record that was never written is not worth reading.
        if found == [0; CHECKSUM_BYTES] {
            return None;
        }
        let mut bytes = Vec::with_capacity(length);
        rustix::io::pread(&self.file, spare_capacity(&mut bytes), at).ok()?;
        bytes.truncate(length);
        (found == keyed_checksum(key ^ self.owner, &bytes)).then_some(bytes)
    }

    /// Writes the record of an image.
    pub fn put(&self, key: u64, image: u32, bytes: &[u8]) -> io::Result<()> {
        let at = self.start + u64::from(image) * Self::size(bytes.len());
        self.file.write_all_at(bytes, at)?;
        let checksum = keyed_checksum(key ^ self.owner, bytes);
        self.file.write_all_at(&checksum, at + bytes.len() as u64)
    }

    /// Fails once the records use as much space as remains free, or reach their size limit on a disk.
    pub fn check_room(&self) -> io::Result<()> {
        let system = rustix::fs::fstatfs(&self.file)?;
        // The file system of anonymous memory has no size.
        let free = match system.f_blocks {
            0 => u64::MAX,
            _ => system.f_bavail.saturating_mul(system.f_bsize as u64),
        };
        let most = match system.f_type {
            TMPFS_MAGIC => available_memory()
                .unwrap_or(u64::MAX)
                .saturating_sub(RESERVE),
            _ => MAX_DISK_BYTES,
        };
        let taken = self.file.metadata()?.blocks() * 512;
        if taken >= free.min(most) {
            let words = format!("it has reached its size limit at {} MiB", taken >> 20);
            return Err(io::Error::new(ErrorKind::QuotaExceeded, words));
        }
        Ok(())
    }

    /// Deletes all records and frees their space.
    pub fn clear(&self) -> io::Result<()> {
        self.file.set_len(0)
    }
}

fn keyed_checksum(key: u64, bytes: &[u8]) -> [u8; CHECKSUM_BYTES] {
    (checksum::of(bytes).get() ^ key).to_le_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_worker_finds_whole_records_of_its_owner_and_key_and_no_others() {
        let file = tempfile::tempfile().unwrap();
        let open = |owner| Records::new(file.try_clone().unwrap(), owner);
        let [one, other, stranger] = ["run", "run", "next run"].map(open);
        one.put(7, 1, b"ant").unwrap();
        one.put(7, 2, b"bee").unwrap();
        file.write_all_at(b"s", 2 * Records::size(3)).unwrap();
        let found = [0, 1, 2, 3].map(|image| other.get(7, image, 3));
        assert_eq!(found, [None, Some(b"ant".to_vec()), None, None]);
        assert_eq!((other.get(8, 1, 3), stranger.get(7, 1, 3)), (None, None));
        other.clear().unwrap();
        assert_eq!(file.metadata().unwrap().len(), 0);
    }

    #[test]
    fn records_after_those_of_another_owner_do_not_overwrite_them() {
        let file = tempfile::tempfile().unwrap();
        let open = |owner| Records::new(file.try_clone().unwrap(), owner);
        let (first, second) = (
            open("first"),
            open("second").starting_at(2 * Records::size(3)),
        );
        first.put(7, 1, b"ant").unwrap();
        second.put(7, 0, b"wasp").unwrap();
        assert_eq!(first.get(7, 1, 3).unwrap(), b"ant");
        assert_eq!(second.get(7, 0, 4).unwrap(), b"wasp");
    }

    #[test]
    fn anonymous_memory_has_room_if_the_machine_has() {
        let file = rustix::fs::memfd_create("records", rustix::fs::MemfdFlags::CLOEXEC);
        let has_room = Records::new(file.unwrap().into(), "run")
            .check_room()
            .is_ok();
        assert_eq!(has_room, available_memory().unwrap() > RESERVE);
    }
}
