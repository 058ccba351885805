//! A record of bytes for each image, in a file that the workers of a host may share without a lock.
//!
//! All records have one length, and lie in the order of the manifest. Each ends with a checksum of its bytes and of
//! a key. So one that is half written, by a worker that is busy or dead, counts as missing, like one of another key.
//! The file is read and written, not mapped: a full disk is an error then, and no signal.

use std::fs::{File, OpenOptions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;

use super::{available_memory, checksum};

/// Bytes that one worker may take of the temporary folder. No file system tells the `sizeLimit` of a volume of
/// Kubernetes, which evicts a pod that exceeds it.
const MOST_TEMPORARY: u64 = 4 << 30;
/// Bytes of memory that do not count as free: most records are written before the first step, which needs its own.
const RESERVE: u64 = 2 << 30;
/// statfs(2): a file system whose files are in memory.
const TMPFS_MAGIC: rustix::fs::FsWord = 0x0102_1994;
const SEAL: usize = size_of::<u64>();

/// Records that can be made again: each may be missing.
#[derive(Debug)]
pub struct Records {
    file: File,
    /// Bytes before the first record, which are another's.
    start: u64,
    most: u64,
}

impl Records {
    /// Behind the first `start` bytes of a file that exists.
    pub fn shared(path: &Path, start: u64) -> io::Result<Self> {
        let file = OpenOptions::new().read(true).write(true).open(path)?;
        let most = u64::MAX;
        Ok(Self { file, start, most })
    }

    /// In a file without a name in the temporary folder. The kernel keeps in memory what it has room for.
    pub fn temporary() -> io::Result<Self> {
        Ok(Self {
            file: tempfile::tempfile()?,
            start: 0,
            most: MOST_TEMPORARY,
        })
    }

    /// The record of an image, if one of this length and key is there.
    pub fn get(&self, key: u64, image: u32, length: usize) -> Option<Vec<u8>> {
        let mut bytes = vec![0; length + SEAL];
        let at = self.place(image, length);
        self.file.read_exact_at(&mut bytes, at).ok()?;
        let found = bytes.split_off(length);
        (found == seal(key, &bytes)).then_some(bytes)
    }

    /// # Errors
    /// Also when the records have taken as much room as they leave free.
    pub fn put(&self, key: u64, image: u32, bytes: &[u8]) -> io::Result<()> {
        let taken = (self.file.metadata()?.blocks() * 512).saturating_sub(self.start);
        if taken >= self.free()?.min(self.most) {
            let words = format!("they take {} MiB, which is their limit", taken >> 20);
            return Err(io::Error::new(ErrorKind::QuotaExceeded, words));
        }
        let record = [bytes, &seal(key, bytes)].concat();
        (self.file).write_all_at(&record, self.place(image, bytes.len()))
    }

    /// Frees the room of all records.
    pub fn clear(&self) -> io::Result<()> {
        self.file.set_len(self.start)
    }

    fn place(&self, image: u32, length: usize) -> u64 {
        self.start + u64::from(image) * (length + SEAL) as u64
    }

    fn free(&self) -> io::Result<u64> {
        let system = rustix::fs::fstatfs(&self.file)?;
        let free = system.f_bavail.saturating_mul(system.f_bsize as u64);
        let memory = (system.f_type == TMPFS_MAGIC).then(available_memory);
        let memory = memory.flatten().unwrap_or(u64::MAX);
        Ok(free.min(memory.saturating_sub(RESERVE)))
    }
}

fn seal(key: u64, bytes: &[u8]) -> [u8; SEAL] {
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
            .flat_map(|at| seal(0, &at.to_le_bytes()))
            .collect();
        records.put(1, 900, &bytes).unwrap();
        let refused = records.put(1, 0, &bytes).unwrap_err();
        assert_eq!(refused.kind(), ErrorKind::QuotaExceeded);
        assert!(records.get(1, 900, bytes.len()) == Some(bytes));
    }
}
