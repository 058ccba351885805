//! Uploads and hashes objects of any size with a bounded amount of memory.

use std::fs::File;
use std::hash::Hasher;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::Arc;

use futures_util::{StreamExt, TryStreamExt, stream};
use object_store::multipart::PartId;
use object_store::path::Path as Key;
use object_store::{MultipartId, PutPayload};
use tokio::sync::{Semaphore, SemaphorePermit};
use twox_hash::XxHash3_64;

use super::{Bucket, Object};
use crate::connection::Client;
use crate::{Error, Kind};

/// The most bytes that all uploads of this process hold in memory. A file that fits is sent in one request, because an
/// upload in parts leaves these in the store if the process is killed.
const MEMORY_BYTES: u64 = 256 << 20;
/// The size of the parts of a larger file. S3 and Google require at least 5 MiB.
const PART_BYTES: u64 = 16 << 20;
const PARTS_AT_ONCE: usize = 4;
/// How often a request may fail before all parts are given up. `object_store` does not repeat a request that fails after
/// its `retry_timeout`, which is shorter than the transfer of a part over a slow link.
const ATTEMPTS: usize = 4;

/// Limits the memory of all uploads: each holds one permit for every byte that it has read and not yet sent.
static MEMORY: Semaphore = Semaphore::const_new(MEMORY_BYTES as usize);

/// The first `bytes` of an open file.
#[derive(Debug, Clone)]
pub struct LocalFile {
    pub file: Arc<File>,
    pub bytes: u64,
    /// The name of the file in errors.
    pub path: PathBuf,
}

impl LocalFile {
    /// Waits until there is memory for `range`, and reads it.
    async fn read(&self, range: Range<u64>) -> Result<(Vec<u8>, SemaphorePermit<'static>), Error> {
        let length = range.end - range.start;
        let memory = MEMORY.acquire_many(length as u32).await;
        let memory = memory.map_err(|error| Error::new(Kind::Local, error))?;
        let (file, mut bytes) = (Arc::clone(&self.file), vec![0; length as usize]);
        let read = move || file.read_exact_at(&mut bytes, range.start).map(|()| bytes);
        let read = tokio::task::spawn_blocking(read).await;
        let bytes = read.map_err(io::Error::other).flatten();
        Ok((bytes.map_err(Error::local(&self.path))?, memory))
    }
}

/// An upload in parts. If it is dropped before it is complete, the store is asked to delete them.
struct Multipart {
    bucket: Bucket,
    name: String,
    key: Key,
    id: MultipartId,
    is_complete: bool,
}

impl Multipart {
    async fn begin(bucket: &Bucket, name: &str) -> Result<Self, Error> {
        let key = &bucket.key(name)?;
        let create = |client: Client| async move { client.parts.create_multipart(key).await };
        Ok(Self {
            id: bucket.send(name, create).await?,
            bucket: bucket.clone(),
            name: name.to_owned(),
            key: key.clone(),
            is_complete: false,
        })
    }

    /// Sends a request on which the parts that have arrived depend.
    async fn send<T, F>(&self, request: impl Fn(Client) -> F) -> Result<T, Error>
    where
        F: Future<Output = object_store::Result<T>>,
    {
        for _ in 1..ATTEMPTS {
            match self.bucket.send(&self.name, &request).await {
                Err(error) if error.kind == Kind::Unavailable => {}
                result => return result,
            }
        }
        self.bucket.send(&self.name, request).await
    }

    async fn add(&self, index: usize, bytes: Vec<u8>) -> Result<PartId, Error> {
        let (key, id, bytes) = (&self.key, &self.id, &PutPayload::from(bytes));
        let put = |client: Client| async move {
            client.parts.put_part(key, id, index, bytes.clone()).await
        };
        self.send(put).await
    }

    async fn complete(mut self, parts: &[PartId]) -> Result<(), Error> {
        let (key, id) = (&self.key, &self.id);
        let complete = |client: Client| async move {
            client
                .parts
                .complete_multipart(key, id, parts.to_vec())
                .await
        };
        self.send(complete).await?;
        self.is_complete = true;
        Ok(())
    }
}

impl Drop for Multipart {
    fn drop(&mut self) {
        if !self.is_complete
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            let (client, key, id) = (
                self.bucket.connection.client(),
                self.key.clone(),
                self.id.clone(),
            );
            // If this fails too, the parts only waste space.
            runtime.spawn(async move { client.parts.abort_multipart(&key, &id).await.is_ok() });
        }
    }
}

impl Bucket {
    /// Writes an object with the contents of `file`. It appears only once it is complete.
    pub async fn write_file(&self, name: &str, file: &LocalFile) -> Result<(), Error> {
        if file.bytes > MEMORY_BYTES {
            return self.write_in_parts(name, file, PART_BYTES).await;
        }
        let (bytes, _memory) = file.read(0..file.bytes).await?;
        self.write(name, bytes).await
    }

    pub(crate) async fn write_in_parts(
        &self,
        name: &str,
        file: &LocalFile,
        part_bytes: u64,
    ) -> Result<(), Error> {
        let upload = Multipart::begin(self, name).await?;
        let part = async |(index, range)| {
            let (bytes, _memory) = file.read(range).await?;
            upload.add(index, bytes).await
        };
        let parts = stream::iter(ranges(file.bytes, part_bytes).enumerate()).map(part);
        let parts: Vec<PartId> = parts.buffered(PARTS_AT_ONCE).try_collect().await?;
        upload.complete(&parts).await
    }

    /// Downloads an object that should have so many `bytes` part by part, and returns its actual size and XXH3 hash.
    pub async fn hash(&self, name: &str, bytes: u64) -> Result<(u64, u64), Error> {
        let first = (bytes > PART_BYTES).then_some(0..PART_BYTES);
        let (start, Object { bytes, .. }) = self.read(name, first, None).await?;
        let mut hasher = XxHash3_64::new();
        hasher.write(&start);
        for range in ranges(bytes, PART_BYTES).filter(|range| range.start >= start.len() as u64) {
            hasher.write(&self.read(name, Some(range), None).await?.0);
        }
        Ok((bytes, hasher.finish()))
    }
}

fn ranges(bytes: u64, part_bytes: u64) -> impl Iterator<Item = Range<u64>> {
    let starts = (0..bytes).step_by(part_bytes as usize);
    starts.map(move |start| start..bytes.min(start + part_bytes))
}
