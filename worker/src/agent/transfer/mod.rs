//! Uploads and downloads blobs in gRPC calls separate from the session. Uploads run sequentially, so that
//! newer weights never arrive before older ones.

mod images;

use std::time::Duration;

use common::blob::{self, Assembly};
use prost::Message;
use proto::v1;
use proto::v1::worker_message::Message as Up;
use tokio::sync::mpsc::{self, UnboundedSender};
use tokio::task::{AbortHandle, JoinHandle, spawn_blocking};
use tokio_stream::wrappers::ReceiverStream;
use worker_control::TrainError;

use crate::agent::connect::Client;
use crate::agent::convert;
use crate::agent::session::Outbox;
use crate::trainer::activity::ActivityTracker;
use crate::trainer::link::{Download, FetchError, LazyFile, MissingImage, Upload};

/// The number of chunks that an upload prepares ahead of the network.
const QUEUED_CHUNKS: usize = 4;

/// The uploads and downloads of one session.
pub(crate) struct Transfers {
    client: Client,
    worker_id: u64,
    /// The session's outbox, for reporting a failed upload.
    outbox: Outbox,
    /// Receives the failure of a GPU from which an upload was copying. It ends the worker.
    failed_gpu: UnboundedSender<TrainError>,
    last: Option<PendingUpload>,
}

/// An upload task, which first waits for all earlier uploads. Dropping it aborts them all.
struct PendingUpload(JoinHandle<Result<(), String>>);

impl PendingUpload {
    /// Waits for the upload to finish. This is cancel-safe.
    async fn ended(&mut self) -> Result<(), String> {
        let ended = (&mut self.0).await;
        ended.unwrap_or_else(|error| Err(format!("an upload failed: {error}")))
    }
}

impl Drop for PendingUpload {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl Transfers {
    pub(crate) fn new(
        client: Client,
        worker_id: u64,
        outbox: Outbox,
        failed_gpu: UnboundedSender<TrainError>,
    ) -> Self {
        Self {
            client,
            worker_id,
            outbox,
            failed_gpu,
            last: None,
        }
    }

    /// Starts uploading a blob after all earlier uploads have finished.
    pub(crate) fn upload(&mut self, upload: Upload) {
        let (label, contents) = labelled(upload);
        let client = self.client.clone();
        let worker_id = self.worker_id;
        let (outbox, failed_gpu) = (self.outbox.clone(), self.failed_gpu.clone());
        let previous = self.last.take();
        self.last = Some(PendingUpload(tokio::spawn(async move {
            if let Some(mut previous) = previous {
                previous.ended().await?;
            }
            let kind = label.kind();
            let label = v1::BlobHeader { worker_id, ..label };
            match send(client, label, contents).await {
                Ok(()) => Ok(()),
                Err(error @ TrainError::Device(_)) => {
                    // Sending fails only if the session has ended.
                    let _ = failed_gpu.send(error.clone());
                    Err(error.to_string())
                }
                Err(reason) if kind == v1::BlobKind::Predictions => {
                    tracing::warn!(%reason, "cannot upload the predictions");
                    Ok(())
                }
                Err(reason) => {
                    let what = match kind {
                        v1::BlobKind::Checkpoint => "checkpoint",
                        _ => "best weights",
                    };
                    let message = format!("cannot upload the {what}: {reason}");
                    // Report the failure, because the coordinator is waiting for this upload.
                    let failure = v1::Failure {
                        kind: v1::FailureKind::Internal.into(),
                        message: message.clone(),
                    };
                    outbox.send(Up::Failure(failure));
                    Err(message)
                }
            }
        })));
    }

    /// Waits until all uploads so far have arrived at the coordinator. This is cancel-safe.
    pub(crate) async fn settled(&mut self) -> Result<(), String> {
        let Some(upload) = &mut self.last else {
            return Ok(());
        };
        let ended = upload.ended().await;
        self.last = None;
        ended
    }

    /// Downloads a blob and sends it to `reply`. Each chunk counts as progress, so a slow network is not
    /// taken for a stall. Aborting the returned handle ends the training thread's wait.
    pub(crate) fn download(
        &self,
        blob: Download,
        activity: ActivityTracker,
        reply: std::sync::mpsc::Sender<Result<Vec<u8>, String>>,
    ) -> AbortHandle {
        let client = self.client.clone();
        let (kind, position, path) = match blob {
            Download::Best => (v1::BlobKind::BestState, None, None),
            Download::Checkpoint(at) => (v1::BlobKind::Checkpoint, Some(at.into()), None),
            Download::Pretrained(path) => (v1::BlobKind::Pretrained, None, Some(path)),
        };
        let request = v1::DownloadRequest {
            worker_id: self.worker_id,
            kind: kind.into(),
            position,
            path: path.unwrap_or_default(),
        };
        let download = tokio::spawn(async move {
            // Sending fails only if the process is about to exit.
            let _ = reply.send(fetch(client, request, &activity).await);
        });
        download.abort_handle()
    }

    /// Downloads images and sends the result to `reply`. Each image counts as progress.
    pub(crate) fn images(
        &self,
        wanted: Vec<MissingImage>,
        activity: ActivityTracker,
        reply: std::sync::mpsc::Sender<Result<(), FetchError>>,
    ) {
        let (client, worker_id) = (self.client.clone(), self.worker_id);
        tokio::spawn(async move {
            // Sending fails only if the process is about to exit.
            let _ = reply.send(images::fetch(client, worker_id, wanted, &activity).await);
        });
    }
}

enum Contents {
    Tensors(LazyFile),
    Bytes(Vec<u8>),
}

async fn send(
    mut client: Client,
    label: v1::BlobHeader,
    contents: Contents,
) -> Result<(), TrainError> {
    let file = match contents {
        Contents::Bytes(bytes) => {
            let chunks = tokio_stream::iter(blob::chunks(label, bytes));
            return client.upload(chunks).await.map(drop).map_err(refused);
        }
        Contents::Tensors(file) => spawn_blocking(|| file.prepare())
            .await
            .map_err(internal)??,
    };
    let header = v1::BlobHeader {
        bytes: file.bytes(),
        ..label
    };
    let (sender, chunks) = mpsc::channel(QUEUED_CHUNKS);
    // Copying and hashing would block the session's task.
    let serializing = spawn_blocking(move || {
        for chunk in blob::streamed(header, file.into_pieces()) {
            if sender.blocking_send(chunk.map_err(internal)?).is_err() {
                // The call has ended, and its answer says why.
                break;
            }
        }
        Ok(())
    });
    let serialized = async { serializing.await.map_err(internal)? };
    let answered = async {
        client
            .upload(ReceiverStream::new(chunks))
            .await
            .map_err(refused)
    };
    tokio::try_join!(serialized, answered).map(drop)
}

fn internal(error: impl ToString) -> TrainError {
    TrainError::Internal(error.to_string())
}

fn refused(status: tonic::Status) -> TrainError {
    internal(status.message())
}

async fn fetch(
    mut client: Client,
    request: v1::DownloadRequest,
    activity: &ActivityTracker,
) -> Result<Vec<u8>, String> {
    let status = |status: tonic::Status| status.message().to_owned();
    let mut chunks = loop {
        match client.download(request.clone()).await {
            // The coordinator limits concurrent downloads, and all ranks may need the same weights.
            Err(busy) if busy.code() == tonic::Code::ResourceExhausted => {
                activity.renew();
                tokio::time::sleep(Duration::from_millis(200)).await;
            }
            answer => break answer.map_err(status)?.into_inner(),
        }
    };
    let first = chunks.message().await.map_err(status)?;
    let mut assembly = Assembly::begin(first).map_err(|error| error.to_string())?;
    while let Some(chunk) = chunks.message().await.map_err(status)? {
        assembly.add(chunk).map_err(|error| error.to_string())?;
        activity.renew();
    }
    let (_, bytes) = assembly.finish().map_err(|error| error.to_string())?;
    Ok(bytes)
}

fn labelled(upload: Upload) -> (v1::BlobHeader, Contents) {
    let (kind, epoch, completed, contents) = match upload {
        Upload::Best { epoch, file } => {
            (v1::BlobKind::BestState, epoch, 0, Contents::Tensors(file))
        }
        Upload::Checkpoint { position: at, file } => (
            v1::BlobKind::Checkpoint,
            at.epoch,
            at.completed,
            Contents::Tensors(file),
        ),
        Upload::Predictions(predictions) => {
            let bytes = convert::predictions(predictions).encode_to_vec();
            (v1::BlobKind::Predictions, 0, 0, Contents::Bytes(bytes))
        }
    };
    let label = v1::BlobHeader {
        kind: kind.into(),
        epoch,
        completed,
        ..Default::default()
    };
    (label, contents)
}
