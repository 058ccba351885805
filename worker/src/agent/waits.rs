//! Interrupts the blocking operations of the training thread: a rendezvous, a collective or a download. A
//! blocked thread cannot see an order to leave its process group.

use std::time::Duration;

use tokio::task::{AbortHandle, JoinHandle};

use crate::trainer::link::{Outgoing, SharedInbox};

/// How long to wait for the training thread to end after an order, and for the coordinator to answer a
/// failure report.
pub(super) const ABORT_GRACE: Duration = Duration::from_secs(3);

/// How long the training thread may take to finish its step before its collectives are aborted. A lost peer
/// may already have contributed its gradients and reported the step.
const LEAVE_GRACE: Duration = Duration::from_millis(100);
const LEAVE_POLL: Duration = Duration::from_millis(5);

/// The handles with which the agent aborts the training thread's blocking operations.
#[derive(Default)]
pub(super) struct AbortHandles {
    inbox: SharedInbox,
    store: Option<c10d::Store>,
    group: Option<c10d::ProcessGroup>,
    /// The running download of a checkpoint or of the best weights.
    download: Option<AbortHandle>,
    aborting: Option<JoinHandle<()>>,
}

impl AbortHandles {
    /// Creates an empty set of handles for the training thread that reads `inbox`.
    pub(super) fn new(inbox: SharedInbox) -> Self {
        Self {
            inbox,
            ..Self::default()
        }
    }

    /// If this message of the training thread has a handle to its TCPStore or process group, saves that handle, so
    /// that a blocked rendezvous or collective can be aborted.
    pub(super) fn keep(&mut self, outgoing: Outgoing) {
        match outgoing {
            Outgoing::Store(store) => self.store = Some(store),
            Outgoing::Group(group) => self.group = Some(group),
            _ => return,
        }
        self.abort_if_cancelled();
    }

    pub(super) fn for_download(&mut self, download: AbortHandle) {
        self.download = Some(download);
        self.abort_if_cancelled();
    }

    /// Aborts an operation that started after the order to leave the process group.
    fn abort_if_cancelled(&mut self) {
        if self.inbox.is_cancelled() {
            self.abort();
        }
    }

    /// Aborts the current download, rendezvous and collectives.
    pub(super) fn abort(&mut self) {
        if let Some(download) = self.download.take() {
            download.abort();
        }
        if let Some(store) = self.store.take() {
            store.interrupt();
        }
        if let Some(group) = self.group.take() {
            let before = self.aborting.take();
            let inbox = self.inbox.clone();
            self.aborting = Some(tokio::spawn(async move {
                if let Some(before) = before {
                    let _ = before.await;
                }
                // Wait until the training thread has taken the order to leave.
                let left = async {
                    while inbox.is_cancelled() {
                        tokio::time::sleep(LEAVE_POLL).await;
                    }
                };
                let _ = tokio::time::timeout(LEAVE_GRACE, left).await;
                let abort = tokio::task::spawn_blocking(move || group.abort());
                let _ = tokio::time::timeout(ABORT_GRACE, abort).await;
            }));
        }
    }

    /// Returns whether an abort is in progress. No order may reach the training thread until it ends, so that
    /// the next process group does not form while the previous one is torn down.
    pub(super) fn are_aborting(&self) -> bool {
        self.aborting.is_some()
    }

    /// Waits until no abort is in progress. This is cancel-safe.
    pub(super) async fn aborted(&mut self) {
        if let Some(running) = &mut self.aborting {
            let _ = running.await;
            self.aborting = None;
        }
    }

    /// Drops the handles after the training thread has left its process group. Dropping the last one destroys
    /// the group, which can be slow, so it runs on a blocking thread.
    pub(super) fn release(&mut self) {
        let handles = (self.store.take(), self.group.take());
        drop(tokio::task::spawn_blocking(move || drop(handles)));
    }
}
