//! What a run shares with the candidates of its comparison.

use std::ffi::OsString;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use common::trace::TraceId;
use coordinator_server::observe::stages::Stages;
use coordinator_server::rpc::dataset::Dataset;
use coordinator_server::runtime::GivenUp;
use mirror::Watch;
use rundir::Directory;

use super::signals::Signals;
use crate::resources::servers::Endpoint;

pub(crate) struct Job {
    pub(crate) directory: Directory,
    pub(crate) trace: TraceId,
    pub(crate) endpoint: Arc<Endpoint>,
    pub(crate) dataset: Arc<Dataset>,
    /// The uploads of the job's directory, if it is kept in a bucket.
    pub(crate) uploads: Option<Watch>,
    pub(crate) upload_timeout: Duration,
    /// The path of the worker program, or `None` with `--no-spawn`.
    pub(crate) worker_program: Option<PathBuf>,
    /// The environment variable through which local workers find their caches.
    pub(crate) cache_variable: Option<(OsString, OsString)>,
    /// The features of NCCL that a run has given up on this machine. Later runs start without them.
    pub(crate) given_up: GivenUp,
    pub(crate) signals: Signals,
    pub(crate) stages: Stages,
}
