//! What all stages and candidates of a job share, and the signals that stop it. The first signal stops training at the
//! next step boundary, and a later SIGINT or SIGTERM exits immediately.

use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use common::signals::StopRequests;
use common::trace::TraceId;
use mirror::Watch;
use processes::Children;
use tokio::sync::{mpsc, watch};

use crate::app::exit::Failure;
use crate::app::exit_code::ExitCode;
use crate::observe::metrics::Metrics;

#[derive(Debug, Clone)]
pub(super) struct Job {
    pub(super) trace: TraceId,
    /// The uploads of the job's directory, if it is kept in a bucket.
    pub(super) uploads: Option<Watch>,
    pub(super) upload_timeout: Duration,
    /// The worker processes on this machine.
    pub(super) children: Children,
    /// The metrics of the first stage, whose counters the later ones continue.
    pub(super) metrics: Arc<OnceLock<Metrics>>,
    /// Whether a run has found that peer-to-peer transfers hang on this machine. Later runs then start without them.
    pub(super) p2p_hangs: Arc<AtomicBool>,
    is_interrupted: watch::Sender<bool>,
}

impl Job {
    /// Installs the signal handlers. The job is also interrupted if another coordinator takes it over in its bucket.
    pub(super) fn start(
        trace: TraceId,
        uploads: Option<Watch>,
        upload_timeout: Duration,
    ) -> Result<Self, Failure> {
        let job = Self {
            trace,
            uploads,
            upload_timeout,
            children: Children::default(),
            metrics: Arc::default(),
            p2p_hangs: Arc::default(),
            is_interrupted: watch::Sender::new(false),
        };
        let signals = StopRequests::watch().map_err(Failure::internal)?;
        tokio::spawn(job.clone().obey(signals));
        if let Some(uploads) = job.uploads.clone() {
            let is_interrupted = job.is_interrupted.clone();
            tokio::spawn(async move {
                uploads.lost().await;
                is_interrupted.send_replace(true);
            });
        }
        Ok(job)
    }

    async fn obey(self, mut signals: StopRequests) {
        while signals.next_is_first().await {
            self.is_interrupted.send_replace(true);
        }
        self.children.kill();
        std::process::exit(ExitCode::Interrupted.code().into());
    }

    /// Returns a channel that gets one message when the job is interrupted, or at once if it has been.
    pub(super) fn interrupts(&self) -> mpsc::UnboundedReceiver<()> {
        let (sender, interrupts) = mpsc::unbounded_channel();
        let mut state = self.is_interrupted.subscribe();
        // An earlier interrupt must be the first input of a stage, or that would start its workers.
        let was_interrupted = *state.borrow_and_update() && sender.send(()).is_ok();
        tokio::spawn(async move {
            if !was_interrupted && state.changed().await.is_ok() {
                // Sending fails if the stage has ended.
                let _ = sender.send(());
            }
            sender.closed().await;
        });
        interrupts
    }
}
