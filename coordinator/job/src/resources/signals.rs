//! The signals that stop a job. The first signal stops training at the next step boundary, and a later SIGINT or
//! SIGTERM exits immediately.

use common::signals::StopRequests;
use mirror::Watch;
use processes::Children;
use tokio::sync::{mpsc, watch};

use crate::exit::Failure;
use crate::exit_code::ExitCode;

#[derive(Clone, Default)]
pub(crate) struct Signals {
    /// The worker processes on this machine.
    pub(crate) children: Children,
    is_interrupted: watch::Sender<bool>,
    is_obeyed: bool,
}

impl Signals {
    /// Installs the signal handlers, unless that has been done. Until then, a signal ends the process.
    pub(crate) fn obey(&mut self) -> Result<(), Failure> {
        if std::mem::replace(&mut self.is_obeyed, true) {
            return Ok(());
        }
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
        Ok(())
    }

    /// Interrupts the job if another coordinator takes over the run with these `uploads`.
    pub(crate) fn watch_lease(&self, uploads: Watch) {
        let is_interrupted = self.is_interrupted.clone();
        tokio::spawn(async move {
            uploads.lost().await;
            is_interrupted.send_replace(true);
        });
    }

    /// Returns a channel that gets one message when the job is interrupted, or at once if it has been.
    pub(crate) fn interrupts(&self) -> mpsc::UnboundedReceiver<()> {
        let (sender, interrupts) = mpsc::unbounded_channel();
        let mut state = self.is_interrupted.subscribe();
        // An earlier interrupt must be the first input of a run, or that would start its workers.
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

    /// Waits for an interrupt. An earlier one counts only if the job `is_complete`, and so has not obeyed it.
    pub(super) async fn next_interrupt(&self, is_complete: bool) {
        let mut state = self.is_interrupted.subscribe();
        if !(is_complete && *state.borrow()) {
            // The sender cannot be dropped while `self` has it.
            let _ = state.changed().await;
        }
    }
}
