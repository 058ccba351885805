//! What all runs of a job share, and the signals that stop it. The first signal stops training at the next step boundary,
//! and a later SIGINT or SIGTERM exits immediately.

use std::ffi::OsString;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use common::signals::StopRequests;
use common::trace::TraceId;
use coordinator_server::rpc::dataset::Dataset;
use mirror::Watch;
use processes::Children;
use tokio::sync::{mpsc, watch};

use crate::exit::Failure;
use crate::exit_code::ExitCode;
use crate::resources::servers::Endpoint;

pub(crate) struct Job {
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
    /// The worker processes on this machine.
    pub(crate) children: Children,
    /// Whether a run has found that peer-to-peer transfers hang on this machine. Later runs then start without them.
    pub(crate) p2p_hangs: Arc<AtomicBool>,
    pub(crate) is_interrupted: watch::Sender<bool>,
}

impl Job {
    /// Installs the signal handlers. The job is also interrupted if another coordinator takes it over in its bucket.
    pub(crate) fn obey_signals(&self) -> Result<(), Failure> {
        let mut signals = StopRequests::watch().map_err(Failure::internal)?;
        let is_interrupted = self.is_interrupted.clone();
        let children = self.children.clone();
        tokio::spawn(async move {
            while signals.next_is_first().await {
                is_interrupted.send_replace(true);
            }
            children.kill();
            std::process::exit(ExitCode::Interrupted.code().into());
        });
        if let Some(uploads) = self.uploads.clone() {
            let is_interrupted = self.is_interrupted.clone();
            tokio::spawn(async move {
                uploads.lost().await;
                is_interrupted.send_replace(true);
            });
        }
        Ok(())
    }

    /// Returns a channel that gets one message when the job is interrupted, or at once if it has been.
    pub(crate) fn interrupts(&self) -> mpsc::UnboundedReceiver<()> {
        let (sender, interrupts) = mpsc::unbounded_channel();
        let mut state = self.is_interrupted.subscribe();
        // An earlier interrupt must be the first input of a phase, or that would start its workers.
        let was_interrupted = *state.borrow_and_update() && sender.send(()).is_ok();
        tokio::spawn(async move {
            if !was_interrupted && state.changed().await.is_ok() {
                // Sending fails if the phase has ended.
                let _ = sender.send(());
            }
            sender.closed().await;
        });
        interrupts
    }
}
