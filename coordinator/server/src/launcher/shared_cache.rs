//! The memory-mapped file in which local workers share their decoded images. The file is anonymous, so the
//! kernel frees it when the last process closes it.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::path::Path;

const SHARED_MEMORY: &str = "/dev/shm";

pub fn free_shared_memory() -> u64 {
    rustix::fs::statvfs(SHARED_MEMORY).map_or(0, |fs| fs.f_bavail * fs.f_frsize)
}

/// Returns whether a cache of `bytes` bytes needs at most half of the free shared memory.
pub fn fits_in_shared_memory(bytes: u64) -> bool {
    bytes <= free_shared_memory() / 2
}

/// An anonymous open file, which other processes of the same user can open through `/proc`.
#[derive(Debug)]
pub struct CacheFile(File);

impl CacheFile {
    /// Creates a cache file of `bytes` bytes, in shared memory if it [fits](fits_in_shared_memory) and
    /// otherwise in `directory`.
    pub fn create(bytes: u64, directory: &Path) -> io::Result<Self> {
        let file = if fits_in_shared_memory(bytes) {
            tempfile::tempfile_in(SHARED_MEMORY).or_else(|_| tempfile::tempfile_in(directory))?
        } else {
            tempfile::tempfile_in(directory)?
        };
        file.set_len(bytes)?;
        Ok(Self(file))
    }

    /// Returns the path at which other processes can open the file until this value is dropped.
    pub fn path(&self) -> String {
        format!("/proc/{}/fd/{}", std::process::id(), self.0.as_raw_fd())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_opening_sees_the_same_bytes() {
        let directory = tempfile::tempdir().unwrap();
        let cache = CacheFile::create(4096, directory.path()).unwrap();
        std::fs::OpenOptions::new()
            .write(true)
            .open(cache.path())
            .and_then(|mut file| io::Write::write_all(&mut file, b"hello"))
            .unwrap();
        let mut begin = [0; 5];
        std::os::unix::fs::FileExt::read_exact_at(&cache.0, &mut begin, 0).unwrap();
        assert_eq!(&begin, b"hello");
        assert_eq!(
            std::fs::read_dir(directory.path()).unwrap().count(),
            0,
            "it has no name"
        );
    }
}
