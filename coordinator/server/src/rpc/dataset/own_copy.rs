//! Tells a run about the coordinator's own copy of the data, by which it judges the copies of external workers.

use std::pin::pin;
use std::sync::{Arc, PoisonError};

use coordinator_core::Event;
use coordinator_core::event::{Checksum, Listing};
use dataset::content_id::ContentId;
use dataset::manifest::Manifest;
use dataset::patience::Patience;
use futures_util::{StreamExt, stream};
use tokio::sync::{OnceCell, mpsc};

use super::{Dataset, off_runtime};
use crate::runtime::Mailbox;
use crate::runtime::input::DriverInput;

/// The number of concurrent reads, which hide the latency of a network file system.
const READERS: usize = 16;
/// The most checksums in one event.
const PER_EVENT: usize = 1024;

#[derive(Debug)]
pub(crate) struct OwnCopy {
    dataset: Arc<Dataset>,
    announced: OnceCell<()>,
}

impl OwnCopy {
    pub(crate) fn new(dataset: Arc<Dataset>) -> Self {
        Self {
            dataset,
            announced: OnceCell::new(),
        }
    }

    /// Returns once the run has the coordinator's listing, if there is one. A worker that the coordinator has started
    /// with a `local_rank` lists the same files, so a run of only those needs none.
    pub(crate) async fn announce(&self, local_rank: Option<u32>, mailbox: &Mailbox) {
        if local_rank.is_none_or(|rank| rank as usize >= self.dataset.local_workers) {
            self.announced.get_or_init(|| self.list(mailbox)).await;
        }
    }

    async fn list(&self, mailbox: &Mailbox) {
        let Ok(manifest) = self.dataset.list().await else {
            return;
        };
        let files = manifest.files.iter();
        let listing = Listing {
            fingerprint: manifest.fingerprint(),
            files: files.map(|file| (file.path.clone(), file.size)).collect(),
            is_in_bucket: manifest.is_in_bucket(),
        };
        let (reader, requests) = mpsc::unbounded_channel();
        tokio::spawn(answer(
            Arc::clone(&self.dataset),
            manifest,
            requests,
            mailbox.clone(),
        ));
        // This fails only if the run has ended, and then nothing needs the listing.
        let _ = mailbox
            .send(DriverInput::Listed { listing, reader }, 0)
            .await;
    }
}

/// Sends the checksums of the requested samples, until the run is over.
async fn answer(
    dataset: Arc<Dataset>,
    manifest: Arc<Manifest>,
    mut requests: mpsc::UnboundedReceiver<Vec<u32>>,
    mailbox: Mailbox,
) {
    let patience = Patience::new(dataset.patience);
    let read = |sample| {
        let (dataset, manifest, patience) = (
            Arc::clone(&dataset),
            Arc::clone(&manifest),
            patience.clone(),
        );
        let checksum = off_runtime(move || dataset.checksum(&manifest, sample, &patience));
        async move { (sample, checksum.await.ok().flatten()) }
    };
    let samples = stream::poll_fn(|context| requests.poll_recv(context)).flat_map(stream::iter);
    let mut answers = pin!(samples.map(read).buffered(READERS).ready_chunks(PER_EVENT));
    while let Some(read) = answers.next().await {
        if mailbox
            .send(DriverInput::Event(Event::FilesRead(read)), 0)
            .await
            .is_err()
        {
            return;
        }
    }
}

impl Dataset {
    /// Returns the checksum of a file, unless it cannot be read or its size has changed.
    fn checksum(&self, manifest: &Manifest, sample: u32, patience: &Patience) -> Option<Checksum> {
        // A panic cannot leave a map of numbers inconsistent.
        let known = || {
            self.checksums
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
        };
        if let Some(checksum) = known().get(&sample) {
            return Some(*checksum);
        }
        let id = ContentId::of(&patience.read(manifest, sample).ok()?);
        let checksum = Checksum::new(id.checksum)
            .filter(|_| id.size == manifest.files[sample as usize].size)?;
        known().insert(sample, checksum);
        Some(checksum)
    }
}
