//! What a run shares with the candidates of its comparison.

use std::ffi::OsString;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use common::trace::TraceId;
use coordinator_server::observe::stages::Stages;
use coordinator_server::rpc::dataset::Dataset;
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
    /// Whether a run has found that peer-to-peer transfers hang on this machine. Later runs then start without them.
    pub(crate) p2p_hangs: Arc<AtomicBool>,
    pub(crate) signals: Signals,
    pub(crate) stages: Stages,
}
