//! The methods of the gRPC service. They keep no run state, and delegate sessions to `session`, file
//! transfers to `blobs` and images to `dataset`.

use std::sync::Arc;

use futures_util::StreamExt;
use proto::v1::trainer_server::{Trainer, TrainerServer};
use proto::{MAX_MESSAGE_BYTES, RUN_HEADER, v1};
use tokio::sync::watch;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

use super::blobs::BlobStream;
use super::builds::Builds;
use super::lobby::{Lobby, Messages};
use super::run_service::RunService;
use super::session::Registering;
use crate::runtime::channels::RunOver;

/// Where the calls of workers go.
#[derive(Debug, Clone)]
pub enum Route {
    Run(RunService),
    /// Several candidates share the workers.
    Lobby(Arc<Lobby>),
}

/// The implementation of the `Trainer` gRPC service.
#[derive(Debug)]
pub struct TrainerService {
    /// There is no route before the first run of a job, and between its runs.
    route: watch::Receiver<Option<Route>>,
    builds: Builds,
}

impl TrainerService {
    pub fn new(route: watch::Receiver<Option<Route>>) -> Self {
        let builds = Builds::default();
        Self { route, builds }
    }

    /// Returns the run to which `request` belongs.
    fn run<T>(&self, request: &Request<T>) -> Result<RunService, Status> {
        match self.route.borrow().as_ref().ok_or(RunOver)? {
            Route::Run(run) => Ok(run.clone()),
            Route::Lobby(lobby) => lobby.run(named_run(request).unwrap_or_default()),
        }
    }

    /// Waits until there is a route.
    async fn next_route(&self) -> Result<Route, RunOver> {
        let mut route = self.route.clone();
        let found = route.wait_for(Option::is_some).await;
        found.ok().and_then(|route| route.clone()).ok_or(RunOver)
    }

    pub fn into_server(self) -> TrainerServer<Self> {
        TrainerServer::new(self)
            .max_decoding_message_size(MAX_MESSAGE_BYTES)
            .max_encoding_message_size(MAX_MESSAGE_BYTES)
    }
}

/// Returns the id of the run that the worker names in `request`.
fn named_run<T>(request: &Request<T>) -> Option<&str> {
    request.metadata().get(RUN_HEADER)?.to_str().ok()
}

#[tonic::async_trait]
impl Trainer for TrainerService {
    type SessionStream = Messages;

    async fn session(
        &self,
        request: Request<Streaming<v1::WorkerMessage>>,
    ) -> Result<Response<Messages>, Status> {
        Ok(Response::new(match self.next_route().await? {
            Route::Run(run) => {
                let starting = run.admission.session()?;
                let registering = Registering::receive(request, &self.builds).await?;
                run.sessions.open(registering, starting).await?.boxed()
            }
            Route::Lobby(lobby) => {
                let former = named_run(&request).map(str::to_owned);
                lobby.enter(request, former, &self.builds).await?
            }
        }))
    }

    async fn upload(
        &self,
        request: Request<Streaming<v1::Chunk>>,
    ) -> Result<Response<v1::UploadReply>, Status> {
        self.run(&request)?
            .blobs
            .receive(request.into_inner())
            .await?;
        Ok(Response::new(v1::UploadReply {}))
    }

    type DownloadStream = BlobStream;

    async fn download(
        &self,
        request: Request<v1::DownloadRequest>,
    ) -> Result<Response<BlobStream>, Status> {
        let stream = self.run(&request)?.blobs.send(request.into_inner()).await?;
        Ok(Response::new(stream))
    }

    async fn list_images(
        &self,
        request: Request<v1::ListImagesRequest>,
    ) -> Result<Response<v1::Dataset>, Status> {
        let run = self.run(&request)?;
        let v1::ListImagesRequest { worker_id, first } = request.into_inner();
        run.admission.known(worker_id)?;
        let manifest = run.dataset.list().await?;
        Ok(Response::new(v1::Dataset {
            classes: match first {
                0 => manifest.classes.clone(),
                _ => Vec::new(),
            },
            files: proto::file_entries(&manifest.files, first as usize),
            revision: run.dataset.revision().await?,
        }))
    }

    type GetImagesStream = ReceiverStream<Result<v1::Chunk, Status>>;

    async fn get_images(
        &self,
        request: Request<v1::GetImagesRequest>,
    ) -> Result<Response<Self::GetImagesStream>, Status> {
        let (run, request) = (self.run(&request)?, request.into_inner());
        run.admission.known(request.worker_id)?;
        let images = run.dataset.images(request.samples).await?;
        Ok(Response::new(ReceiverStream::new(images)))
    }
}
