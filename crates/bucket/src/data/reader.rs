//! Reads ranges of one object, and reads ahead when they follow each other, as the headers of a tar file do.

use std::ops::Range;
use std::sync::{Arc, Mutex, Once, PoisonError};
use std::time::Instant;

use bytes::Bytes;

use super::blocks::{BLOCK, Blocks};
use super::listing::Listed;
use super::{Mount, PATIENCE};
use crate::runtime::wait_for;
use crate::{Error, Kind, Version};

/// A read that starts at most this many bytes after the last one counts as sequential, and triggers read-ahead.
/// Downloading that gap takes about as long as the latency of another request.
const MAX_GAP: u64 = 1 << 20;
/// The maximum read-ahead, in bytes.
const MAX_READ_AHEAD: u64 = 8 << 20;

pub struct Reader {
    mount: Arc<Mount>,
    position: usize,
    blocks: Blocks,
    window: Mutex<Window>,
}

/// The blocks that were loaded last.
#[derive(Default)]
struct Window {
    start: u64,
    bytes: Bytes,
    /// The number of bytes that the last download has read ahead.
    ahead: u64,
}

impl Window {
    fn end(&self) -> u64 {
        self.start + self.bytes.len() as u64
    }

    /// Returns how far a download from `start` on should read ahead.
    fn ahead_of(&self, start: u64) -> u64 {
        let follows =
            !self.bytes.is_empty() && (self.start..=self.end() + MAX_GAP).contains(&start);
        match follows {
            true => (2 * self.ahead).clamp(MAX_GAP, MAX_READ_AHEAD),
            false => 0,
        }
    }
}

impl Reader {
    pub(super) fn new(mount: Arc<Mount>, position: usize) -> Self {
        let (listing, object) = (&mount.listing, &mount.listing.objects[position]);
        Self {
            blocks: mount.cache.blocks(&listing.identity(object), object.kept),
            mount,
            position,
            window: Mutex::default(),
        }
    }

    fn object(&self) -> &Listed {
        &self.mount.listing.objects[self.position]
    }

    pub fn size(&self) -> u64 {
        self.object().bytes
    }

    /// Returns a text that differs for any other object, and for any other contents of this one.
    pub fn identity(&self) -> String {
        self.mount.listing.identity(self.object())
    }

    /// Returns `length` bytes from `offset` on, or fewer at the end of the object.
    pub fn read(&self, offset: u64, length: u64) -> Result<Bytes, Error> {
        let end = offset.saturating_add(length).min(self.size());
        if offset >= end {
            return Ok(Bytes::new());
        }
        let mut window = self.window.lock().unwrap_or_else(PoisonError::into_inner);
        if offset < window.start || end > window.end() {
            let blocks = offset / BLOCK * BLOCK..end.next_multiple_of(BLOCK).min(self.size());
            *window = self.load(blocks, &window)?;
        }
        let [from, to] = [offset, end].map(|at| (at - window.start) as usize);
        Ok(window.bytes.slice(from..to))
    }

    fn load(&self, range: Range<u64>, last: &Window) -> Result<Window, Error> {
        let start = range.start;
        let cached = || {
            Some(Window {
                start,
                bytes: self.blocks.get(&range)?.into(),
                ahead: last.ahead,
            })
        };
        if let Some(window) = cached() {
            return Ok(window);
        }
        // The workers of a machine index the same shards at the same time, and only one should download them.
        let ahead = last.ahead_of(start);
        let lock = (ahead > 0).then(|| self.blocks.lock(start)).flatten();
        if let Some(window) = lock.as_ref().and_then(|_| cached()) {
            return Ok(window);
        }
        let bytes = self.download(start..self.size().min(range.end + ahead))?;
        if let Err(error) = self.blocks.put(start, &bytes) {
            static WARNING: Once = Once::new();
            let folder = self.mount.cache.folder().display();
            WARNING.call_once(|| tracing::warn!("cannot cache objects in {folder}: {error}"));
        }
        Ok(Window {
            start,
            bytes,
            ahead,
        })
    }

    fn download(&self, range: Range<u64>) -> Result<Bytes, Error> {
        if let Some(error) = self.mount.failure.in_force(Instant::now()) {
            return Err(error);
        }
        let (bucket, object) = (self.mount.bucket.clone(), self.object());
        let (name, length) = (object.name.clone(), range.end - range.start);
        let version = Version {
            etag: Some(object.etag.clone()).filter(|etag| !etag.is_empty()),
            generation: None,
        };
        let read = wait_for(async move {
            let (range, version) = (Some(range), Some(&version));
            bucket.read_patiently(&name, range, version, PATIENCE).await
        });
        let error = match read {
            Ok((bytes, now)) if now.bytes == object.bytes && bytes.len() as u64 == length => {
                return Ok(bytes);
            }
            Err(error) if !matches!(error.kind, Kind::Conflict | Kind::NotFound) => error,
            _ => {
                let url = self.mount.bucket.url().join(&object.name);
                let message = format!("{url} has been changed or deleted since it was listed");
                Error::new(Kind::Conflict, message)
            }
        };
        Err(self.mount.failure.record(error, Instant::now()))
    }
}
