//! The methods of the gRPC service. They keep no run state, and delegate sessions to `session`, file
//! transfers to `blobs` and images to `dataset`.

use std::path::Path;
use std::sync::Arc;

use proto::v1::trainer_server::{Trainer, TrainerServer};
use proto::{MAX_MESSAGE_BYTES, v1};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

use super::admission::Admission;
use super::blobs::{BlobStream, Blobs};
use super::convert::MessageContext;
use super::dataset::Dataset;
use super::limits::UPLOAD_STALL_LIMIT;
use super::session::{SessionStream, Sessions};
use crate::runtime::Mailbox;

/// The implementation of the `Trainer` gRPC service. Cheap to clone.
#[derive(Debug, Clone)]
pub struct TrainerService {
    admission: Admission,
    sessions: Sessions,
    blobs: Blobs,
    dataset: Arc<Dataset>,
}

impl TrainerService {
    /// Creates a service that forwards worker messages to `mailbox`, sends workers the settings in `wire`,
    /// and serves `dataset` and the checkpoints and best weights in `run_dir`.
    pub fn new(mailbox: Mailbox, wire: MessageContext, dataset: Dataset, run_dir: &Path) -> Self {
        let admission = Admission::default();
        let pretrained = wire.offered_weights().to_vec();
        let chunk_timeout = UPLOAD_STALL_LIMIT.max(wire.grace);
        Self {
            sessions: Sessions {
                admission: admission.clone(),
                mailbox: mailbox.clone(),
                wire: Arc::new(wire),
            },
            blobs: Blobs {
                admission: admission.clone(),
                mailbox,
                run_dir: run_dir.to_owned(),
                pretrained,
                chunk_timeout,
            },
            admission,
            dataset: Arc::new(dataset),
        }
    }

    pub fn into_server(self) -> TrainerServer<Self> {
        TrainerServer::new(self)
            .max_decoding_message_size(MAX_MESSAGE_BYTES)
            .max_encoding_message_size(MAX_MESSAGE_BYTES)
    }
}

#[tonic::async_trait]
impl Trainer for TrainerService {
    type SessionStream = SessionStream;

    async fn session(
        &self,
        request: Request<Streaming<v1::WorkerMessage>>,
    ) -> Result<Response<SessionStream>, Status> {
        self.sessions.open(request).await.map(Response::new)
    }

    async fn upload(
        &self,
        request: Request<Streaming<v1::Chunk>>,
    ) -> Result<Response<v1::UploadReply>, Status> {
        self.blobs.receive(request.into_inner()).await?;
        Ok(Response::new(v1::UploadReply {}))
    }

    type DownloadStream = BlobStream;

    async fn download(
        &self,
        request: Request<v1::DownloadRequest>,
    ) -> Result<Response<BlobStream>, Status> {
        let stream = self.blobs.send(request.into_inner()).await?;
        Ok(Response::new(stream))
    }

    async fn list_images(
        &self,
        request: Request<v1::ListImagesRequest>,
    ) -> Result<Response<v1::Dataset>, Status> {
        let v1::ListImagesRequest { worker_id, first } = request.into_inner();
        self.admission.known(worker_id)?;
        let manifest = self.dataset.list().await?;
        Ok(Response::new(v1::Dataset {
            classes: match first {
                0 => manifest.classes.clone(),
                _ => Vec::new(),
            },
            files: proto::file_entries(&manifest.files, first as usize),
        }))
    }

    type GetImagesStream = ReceiverStream<Result<v1::Chunk, Status>>;

    async fn get_images(
        &self,
        request: Request<v1::GetImagesRequest>,
    ) -> Result<Response<Self::GetImagesStream>, Status> {
        let request = request.into_inner();
        self.admission.known(request.worker_id)?;
        let images = self.dataset.images(request.samples).await?;
        Ok(Response::new(ReceiverStream::new(images)))
    }
}
