//! The files in which the workers of one machine share decoded images and cached features.
//!
//! A launcher creates them and outlives its workers, so a restarted worker finds them filled. They have no
//! names, so the kernel frees them with the last process that holds them, however it ends.

use std::ffi::OsString;
use std::fs::{File, OpenOptions};
use std::io;
use std::os::fd::AsRawFd;

use rustix::fs::{MemfdFlags, memfd_create};

use crate::memory::available_memory;

/// The environment variable in which a launcher passes the handle of its cache to its workers.
pub const VARIABLE: &str = "FINETUNE_MACHINE_CACHE";

/// The free memory in bytes below which the feature cache is kept in the temporary directory.
const FEATURES_IN_MEMORY_FROM: u64 = 8 << 30;

#[derive(Debug)]
pub struct MachineCache {
    /// A random id, by which the coordinator recognises the workers that share this cache.
    pub id: u64,
    /// The image cache, in memory. The file is sparse, and its length is the size limit.
    pub images: File,
    /// The feature cache of workers that compute on the CPU.
    pub features: File,
}

/// Returns the size limit of the image cache in bytes: `asked`, or else half of the free memory.
pub fn size_limit(asked: Option<u64>) -> u64 {
    asked.unwrap_or_else(|| available_memory().unwrap_or(2 << 30) / 2)
}

impl MachineCache {
    /// Creates an empty cache with the [`size_limit`] for `asked`. It takes no memory until it is filled.
    pub fn create(asked: Option<u64>) -> io::Result<Self> {
        let in_memory = |name| Ok::<_, io::Error>(memfd_create(name, MemfdFlags::CLOEXEC)?.into());
        let images: File = in_memory("finetune-images")?;
        images.set_len(size_limit(asked).min(i64::MAX as u64))?;
        let is_short = available_memory().is_some_and(|free| free < FEATURES_IN_MEMORY_FROM);
        let features = match is_short.then(tempfile::tempfile) {
            Some(Ok(on_disk)) => on_disk,
            _ => in_memory("finetune-features")?,
        };
        Ok(Self {
            id: getrandom::u64().map_err(io::Error::other)?,
            images,
            features,
        })
    }

    /// Frees the contents, and keeps the size limit.
    pub fn clear(&self) -> io::Result<()> {
        self.clear_images()?;
        self.features.set_len(0)
    }

    /// Frees the decoded images, and keeps the cached features. No worker may be using the cache.
    pub fn clear_images(&self) -> io::Result<()> {
        let length = self.images.metadata()?.len();
        self.images.set_len(0)?;
        self.images.set_len(length)
    }

    /// Returns the name and the value of the environment variable that leads a worker to this cache.
    pub fn variable(&self) -> (OsString, OsString) {
        (VARIABLE.into(), self.handle().into())
    }

    /// Returns the text with which another process of the same user can [`open`](Self::open) this cache.
    fn handle(&self) -> String {
        let [images, features] = [&self.images, &self.features].map(File::as_raw_fd);
        format!("{}:{}:{images}:{features}", self.id, std::process::id())
    }

    /// Opens the cache of a running process. It stays open after that process has exited.
    pub fn open(handle: &str) -> io::Result<Self> {
        let numbers: Result<Vec<u64>, _> = handle.split(':').map(str::parse).collect();
        let Ok(&[id, pid, images, features]) = numbers.as_deref() else {
            return Err(io::Error::other(format!("`{handle}` is not a cache")));
        };
        let open = |descriptor| {
            let path = format!("/proc/{pid}/fd/{descriptor}");
            // A stale handle must not lead to a file that another process has open.
            if !std::fs::read_link(&path)?
                .to_string_lossy()
                .ends_with(" (deleted)")
            {
                return Err(io::Error::other(format!("`{path}` is not a cache")));
            }
            OpenOptions::new().read(true).write(true).open(path)
        };
        Ok(Self {
            id,
            images: open(images)?,
            features: open(features)?,
        })
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{FileExt, MetadataExt};

    use super::*;

    #[test]
    fn an_opened_cache_has_the_same_bytes_and_outlives_its_creator() {
        let cache = MachineCache::create(Some(1 << 40)).unwrap();
        assert_eq!(cache.images.metadata().unwrap().blocks(), 0);
        let other = MachineCache::open(&cache.handle()).unwrap();
        cache.images.write_all_at(b"ant", 7).unwrap();
        assert_eq!(other.id, cache.id);
        drop(cache);
        let mut bytes = [0; 3];
        other.images.read_exact_at(&mut bytes, 7).unwrap();
        assert_eq!(&bytes, b"ant");

        other.features.write_all_at(b"bee", 0).unwrap();
        other.clear().unwrap();
        let [images, features] =
            [other.images, other.features].map(|file| file.metadata().unwrap());
        assert_eq!((images.len(), images.blocks()), (1 << 40, 0));
        assert_eq!(features.len(), 0);
    }

    #[test]
    fn a_handle_of_a_named_file_is_refused() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let (pid, descriptor) = (std::process::id(), file.as_raw_fd());
        for handle in ["", "1:2:3", &format!("1:{pid}:{descriptor}:{descriptor}")] {
            let refused = MachineCache::open(handle).unwrap_err().to_string();
            assert!(refused.ends_with("is not a cache"), "{refused}");
        }
    }
}
