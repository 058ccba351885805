//! Chunked file transfers between workers and the run directory, with a few chunks in memory at a time. An upload is
//! written to a temporary file while it arrives, and is passed to the driver once it is complete and verified. This module
//! does not authorize uploads: the driver drops those that the run did not request.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;
use std::time::Duration;

use common::blob::{self, Arrival, Assembly, BlobError};
use coordinator_core::event::Position;
use coordinator_core::{Event, WorkerId};
use futures_util::{Stream, TryStreamExt};
use prost::bytes::Bytes;
use proto::{CHUNK_BYTES, v1};
use rundir::checkpoints::StagedState;
use rundir::{BEST_WEIGHTS, Blob, Checkpoints, Directory};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use super::admission::Admission;
use super::limits::within;
use super::{convert, validate};
use crate::runtime::Mailbox;
use crate::runtime::channels::RunOver;
use crate::runtime::input::{DriverInput, Upload};

/// The number of chunks that may wait between the network and the disk.
const QUEUED_CHUNKS: usize = 4;
/// The interval at which the run is told that an upload is still alive.
const REPORTED_DELAY: Duration = Duration::from_secs(1);

pub(super) type BlobStream = ReceiverStream<Result<v1::Chunk, Status>>;

/// The chunks of an upload.
pub(super) trait Chunks: Stream<Item = Result<v1::Chunk, Status>> + Unpin {}

impl<S: Stream<Item = Result<v1::Chunk, Status>> + Unpin> Chunks for S {}

/// The handler of file uploads and downloads. Cheap to clone.
#[derive(Debug, Clone)]
pub(super) struct Blobs {
    pub(super) admission: Admission,
    pub(super) mailbox: Mailbox,
    pub(super) run_dir: Directory,
    /// The only files outside the run directory that workers may download, as values of `--pretrained`.
    pub(super) pretrained: Vec<String>,
    /// The timeout for each chunk of an upload.
    pub(super) chunk_timeout: Duration,
}

impl Blobs {
    /// Waits for an upload permit, receives a file and passes it to the driver. The permit is held until the
    /// file is durable.
    pub(super) async fn receive(&self, mut chunks: impl Chunks) -> Result<(), Status> {
        let permit = self.admission.upload().await?;
        let first = within(self.chunk_timeout, "the header", chunks.try_next()).await?;
        let mut arrival = Arrival::begin(first).map_err(refused)?;
        let header = *arrival.header();
        validate::header(&header)?;
        self.admission.known(header.worker_id)?;
        let (epoch, completed) = (header.epoch, header.completed);
        let (upload, credit) = match header.kind() {
            v1::BlobKind::BestState => {
                let mut weights = self.stage(&mut arrival, chunks, Blob::stage).await?;
                arrival.finish(weights.xxh3()).map_err(refused)?;
                weights.hold(permit);
                (Upload::Best { epoch, weights }, 0)
            }
            v1::BlobKind::Checkpoint => {
                let mut state = self.stage(&mut arrival, chunks, StagedState::stage).await?;
                arrival.finish(state.blob.xxh3()).map_err(refused)?;
                state.blob.hold(permit);
                let position = Position { epoch, completed };
                (Upload::Checkpoint { position, state }, 0)
            }
            // Decoded predictions do not hold the upload permit, so they count towards the mailbox's byte
            // limit.
            v1::BlobKind::Predictions => {
                let bytes = self.assemble(arrival, chunks).await?;
                (convert::predictions(&bytes)?, bytes.len())
            }
            kind => {
                let message = format!("a blob of kind {kind:?} cannot be uploaded");
                return Err(Status::invalid_argument(message));
            }
        };
        let worker = WorkerId(header.worker_id);
        let input = DriverInput::Upload { worker, upload };
        Ok(self.mailbox.send(input, credit).await?)
    }

    async fn next(&self, chunks: &mut impl Chunks) -> Result<Option<v1::Chunk>, Status> {
        within(self.chunk_timeout, "more data", chunks.try_next()).await
    }

    async fn assemble(&self, arrival: Arrival, mut chunks: impl Chunks) -> Result<Vec<u8>, Status> {
        let mut assembly = Assembly::from(arrival);
        while let Some(chunk) = self.next(&mut chunks).await? {
            assembly.add(chunk).map_err(refused)?;
        }
        Ok(assembly.finish().map_err(refused)?.1)
    }

    /// Feeds the data of the `chunks` to `write`, which gets the run directory and a thread of its own. It has ended when
    /// this returns, also after an error, so that no temporary file remains.
    async fn stage<T: Send + 'static>(
        &self,
        arrival: &mut Arrival,
        chunks: impl Chunks,
        write: fn(&Path, &mut dyn Iterator<Item = Bytes>) -> T,
    ) -> Result<T, Status> {
        let (disk, mut queue) = mpsc::channel(QUEUED_CHUNKS);
        let root = self.run_dir.clone();
        let staged = off_runtime(move || {
            write(
                root.path(),
                &mut std::iter::from_fn(|| queue.blocking_recv()),
            )
        });
        let (staged, forwarded) = tokio::join!(staged, self.forward(arrival, chunks, disk));
        forwarded.and(staged)
    }

    /// Passes the data of the `chunks` on to the `disk`, and tells the run for how long they have been flowing or
    /// waiting for the disk. A large state may take any time as long as it moves.
    async fn forward(
        &self,
        arrival: &mut Arrival,
        mut chunks: impl Chunks,
        disk: mpsc::Sender<Bytes>,
    ) -> Result<(), Status> {
        let worker = WorkerId(arrival.header().worker_id);
        let mut reported = Instant::now();
        while let Some(chunk) = self.next(&mut chunks).await? {
            let data = arrival.add(chunk).map_err(refused)?;
            let place = loop {
                let place = timeout(REPORTED_DELAY, disk.reserve()).await;
                if reported.elapsed() >= REPORTED_DELAY {
                    let by = std::mem::replace(&mut reported, Instant::now()).elapsed();
                    let delayed = DriverInput::Event(Event::UploadDelayed { worker, by });
                    self.mailbox.send(delayed, 0).await?;
                }
                if let Ok(place) = place {
                    break place.map_err(|error| Status::internal(error.to_string()))?;
                }
            };
            place.send(data);
        }
        Ok(())
    }

    /// Streams weights or a checkpoint to a worker that is a member of the run.
    pub(super) async fn send(&self, request: v1::DownloadRequest) -> Result<BlobStream, Status> {
        let permit = self.admission.download()?;
        self.admission.known(request.worker_id)?;
        let path = match (request.kind(), request.position) {
            (v1::BlobKind::BestState, _) => self.run_dir.path().join(BEST_WEIGHTS),
            (v1::BlobKind::Checkpoint, Some(at)) => {
                Checkpoints::open(self.run_dir.path()).state_path(at.into())
            }
            (v1::BlobKind::Pretrained, _) if self.pretrained.contains(&request.path) => {
                weight_files::named(&request.path).0.to_owned()
            }
            _ => return Err(Status::invalid_argument("no such file can be downloaded")),
        };
        let worker = WorkerId(request.worker_id);
        let (reply, is_member) = oneshot::channel();
        let input = DriverInput::Download { worker, reply };
        self.mailbox.send(input, 0).await?;
        if !is_member.await.map_err(|_| RunOver)? {
            return Err(Status::permission_denied(format!(
                "{worker} is not a member of this run"
            )));
        }
        let failed = |path: &Path, error| Status::not_found(format!("{}: {error}", path.display()));
        let opened = off_runtime(move || open(&path).map_err(|error| failed(&path, error)));
        let (file, header) = opened.await??;
        let (sender, chunks) = mpsc::channel(QUEUED_CHUNKS);
        tokio::task::spawn_blocking(move || {
            // Sending fails if the worker has cancelled the download.
            let _ = blob::streamed(header, pieces(file))
                .try_for_each(|chunk| sender.blocking_send(chunk));
            drop(permit);
        });
        Ok(ReceiverStream::new(chunks))
    }
}

fn open(path: &Path) -> io::Result<(File, v1::BlobHeader)> {
    let file = File::open(path)?;
    let header = v1::BlobHeader {
        bytes: file.metadata()?.len(),
        ..Default::default()
    };
    Ok((file, header))
}

fn pieces(file: File) -> impl Iterator<Item = Result<Vec<u8>, Status>> {
    std::iter::from_fn(move || {
        let mut piece = Vec::with_capacity(CHUNK_BYTES);
        match (&file).take(CHUNK_BYTES as u64).read_to_end(&mut piece) {
            Ok(0) => None,
            Ok(_) => Some(Ok(piece)),
            Err(error) => Some(Err(Status::data_loss(error.to_string()))),
        }
    })
}

/// Runs `work` on the blocking thread pool, so that it does not delay other RPCs.
pub(super) async fn off_runtime<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Status> {
    let done = tokio::task::spawn_blocking(work).await;
    done.map_err(|error| Status::internal(error.to_string()))
}

fn refused(error: BlobError) -> Status {
    match error {
        BlobError::TooLarge(_) => Status::resource_exhausted(error.to_string()),
        BlobError::NoHeader | BlobError::Misplaced => Status::invalid_argument(error.to_string()),
        BlobError::Length { .. } | BlobError::NoChecksum | BlobError::Checksum => {
            Status::data_loss(error.to_string())
        }
    }
}

#[cfg(test)]
mod tests;
