//! Serves the data set to workers that have no local copy: the image list and the unmodified files, limited
//! to `--data-bandwidth`. The data is only read.

mod own_copy;
mod pace;

use std::collections::HashMap;
use std::os::unix::fs::MetadataExt;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use common::blob;
use coordinator_config::RunConfig;
use coordinator_core::event::Checksum;
use dataset::image_file::ReadError;
use dataset::manifest::{Manifest, Source};
use dataset::patience::Patience;
use dataset::storage::REQUESTS_AT_ONCE;
use futures_util::{StreamExt, stream};
use input::text::printable;
pub(super) use own_copy::OwnCopy;
use pace::RateLimiter;
use proto::v1;
use tokio::sync::{OnceCell, Semaphore, mpsc};
use tonic::Status;

use super::blobs::off_runtime;
use crate::observe::metrics::Metrics;

/// The maximum number of concurrent image streams; others wait. They share one bandwidth limit, so more would
/// not be faster.
const STREAMS: usize = 8;
/// The number of chunks that each stream reads ahead of the network.
const READ_AHEAD: usize = 4;

pub type Images = mpsc::Receiver<Result<v1::Chunk, Status>>;

/// The data set that the coordinator serves to workers.
#[derive(Debug)]
pub struct Dataset {
    /// The location of the data, or `None` for the demo data set, which each worker generates itself.
    source: Option<Source>,
    /// The fingerprint of the data set with which a resumed run started. Empty for a new run.
    known_files: String,
    listed: OnceCell<Arc<Manifest>>,
    revision: OnceCell<u64>,
    /// The number of workers that the coordinator starts itself.
    local_workers: usize,
    /// The checksums of the files that any run of the job has had read.
    checksums: Mutex<HashMap<u32, Checksum>>,
    /// How long a read that fails is repeated.
    patience: Duration,
    streams: Semaphore,
    limiter: RateLimiter,
    metrics: Metrics,
}

impl Dataset {
    /// Creates the served data set of a run. Nothing is read until the first request.
    pub fn new(config: &RunConfig, known_files: String, metrics: Metrics) -> Self {
        Self {
            source: config.source(),
            known_files,
            listed: OnceCell::new(),
            revision: OnceCell::new(),
            local_workers: config.local_workers(),
            checksums: Mutex::default(),
            patience: Patience::USUAL,
            streams: Semaphore::new(STREAMS),
            limiter: RateLimiter::new(config.data_bandwidth),
            metrics,
        }
    }

    /// Returns the image list, scanning the data directory on the first call.
    pub async fn list(&self) -> Result<Arc<Manifest>, Status> {
        let Some(source) = self.source.clone() else {
            return Err(Status::failed_precondition(
                "each worker generates the demo set itself: start it without --data coordinator",
            ));
        };
        let known = self.known_files.clone();
        let read = move || source.read_known(&known);
        let scan = || async {
            off_runtime(read).await?.map(Arc::new).map_err(|error| {
                let message = format!("the coordinator cannot serve its data folder: {error}");
                Status::failed_precondition(message)
            })
        };
        self.listed.get_or_try_init(scan).await.cloned()
    }

    /// Returns a hash of the times at which the files, or their archives, were last written. It keeps a worker from taking
    /// its earlier downloads for files that have changed at the same size.
    pub async fn revision(&self) -> Result<u64, Status> {
        let manifest = self.list().await?;
        let hash = move || {
            let written = |sample| {
                let path = manifest.location(sample)?;
                let file = path.ancestors().find_map(|path| path.metadata().ok())?;
                file.is_file()
                    .then(|| ((file.mtime() << 30) | file.mtime_nsec()) as u64)
            };
            let times = (0..manifest.files.len() as u32).filter_map(written);
            times.fold(0, |hash: u64, time| {
                hash.wrapping_mul(31).wrapping_add(time)
            })
        };
        self.revision
            .get_or_try_init(|| off_runtime(hash))
            .await
            .copied()
    }

    /// Streams the images with the indices `samples`, one blob each. If a file is unreadable or its size has
    /// changed since the scan, the stream ends with `DATA_LOSS`.
    pub async fn images(self: &Arc<Self>, samples: Vec<u32>) -> Result<Images, Status> {
        let manifest = self.list().await?;
        let images = manifest.files.len();
        if let Some(sample) = samples.iter().find(|at| **at as usize >= images) {
            return Err(Status::out_of_range(format!(
                "no image {sample}: the list has {}",
                coordinator_core::words::count(images, "image")
            )));
        }
        let (sender, receiver) = mpsc::channel(READ_AHEAD);
        let dataset = Arc::clone(self);
        tokio::spawn(async move {
            // The semaphore is never closed.
            let _permit = dataset.streams.acquire().await;
            let at_once = if manifest.is_in_bucket() {
                REQUESTS_AT_ONCE
            } else {
                1
            };
            let patience = Patience::new(dataset.patience);
            let reads = stream::iter(samples)
                .map(|sample| dataset.read(&manifest, sample, patience.clone()));
            let mut reads = reads.buffered(at_once);
            while let Some(read) = reads.next().await {
                let chunks = match read {
                    Ok(chunks) => chunks,
                    // Sending fails if the worker has disconnected.
                    Err(status) => return drop(sender.send(Err(status)).await),
                };
                for chunk in chunks {
                    dataset.limiter.acquire(size_of_data(&chunk)).await;
                    dataset.metrics.data_sent(size_of_data(&chunk));
                    if sender.send(Ok(chunk)).await.is_err() {
                        return;
                    }
                }
            }
        });
        Ok(receiver)
    }

    async fn read(
        &self,
        manifest: &Arc<Manifest>,
        sample: u32,
        patience: Patience,
    ) -> Result<impl Iterator<Item = v1::Chunk> + use<>, Status> {
        let entry = &manifest.files[sample as usize];
        let lost = |what: String| Status::data_loss(format!("{}: {what}", entry.path));
        let listed = Arc::clone(manifest);
        let bytes = match off_runtime(move || patience.read(&listed, sample)).await? {
            Ok(bytes) => bytes,
            Err(ReadError::Io(error)) => {
                return Err(lost(format!(
                    "the coordinator cannot read the file: {error}"
                )));
            }
            Err(error @ ReadError::Bucket(_)) => return Err(lost(format!("it {error}"))),
            // The worker finds no image in these zeros, and skips it as a worker with the data would.
            Err(error) => {
                tracing::warn!(target: "coordinator::rpc::dataset", "{} {error}", printable(&entry.path));
                vec![0; entry.size as usize]
            }
        };
        if bytes.len() as u64 != entry.size {
            let (now, was) = (bytes.len(), entry.size);
            return Err(lost(format!(
                "the file has {now} bytes on the coordinator, and had {was} when it was listed"
            )));
        }
        let label = v1::BlobHeader {
            kind: v1::BlobKind::Image.into(),
            sample,
            ..Default::default()
        };
        Ok(blob::chunks(label, bytes))
    }
}

fn size_of_data(chunk: &v1::Chunk) -> u64 {
    match &chunk.part {
        Some(v1::chunk::Part::Data(data)) => data.len() as u64,
        _ => 0,
    }
}

#[cfg(test)]
mod tests;
