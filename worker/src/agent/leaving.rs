//! Watches for requests to leave the run: a termination signal, or the platform's preemption notice in a
//! file.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use common::signals::{EndSignals, ONE_REQUEST};
use tokio::time::{Interval, MissedTickBehavior, interval};

const POLL: Duration = Duration::from_millis(500);

/// The requests to leave the run that have arrived since [`LeaveRequests::watch`].
#[derive(Debug)]
pub(super) struct LeaveRequests {
    signals: EndSignals,
    /// The preemption file, which is polled until it appears.
    notice: Option<PathBuf>,
    polls: Interval,
    /// Whether only the first request counts. Slurm and systemd signal a launcher and its workers at once, and
    /// the launcher forwards the signal too. It kills its workers if it is asked twice.
    only_first: bool,
    /// The time of the first request.
    asked: Option<Instant>,
}

impl LeaveRequests {
    /// Installs the signal handlers and starts polling for `preemption_file`, if given. It must be called
    /// within a tokio runtime.
    pub(super) fn watch(preemption_file: Option<&Path>, only_first: bool) -> std::io::Result<Self> {
        let mut polls = interval(POLL);
        polls.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Ok(Self {
            signals: EndSignals::watch()?,
            notice: preemption_file.map(Path::to_owned),
            polls,
            only_first,
            asked: None,
        })
    }

    /// Waits for the next request to leave. The preemption file triggers only one request, however long it
    /// exists. Signals that closely follow the first request are part of it.
    pub(super) async fn recv(&mut self) {
        if self.only_first && self.asked.is_some() {
            return std::future::pending().await;
        }
        loop {
            self.next().await;
            let Some(asked) = self.asked else {
                self.asked = Some(Instant::now());
                return;
            };
            if asked.elapsed() >= ONE_REQUEST {
                return;
            }
        }
    }

    async fn next(&mut self) {
        let Some(notice) = &self.notice else {
            self.signals.recv().await;
            return;
        };
        tokio::select! {
            _ = self.signals.recv() => {}
            () = appeared(notice, &mut self.polls) => {
                let path = input::text::printable(&notice.to_string_lossy());
                tracing::warn!("the preemption file {path} appeared; leaving the run");
                self.notice = None;
            }
        }
    }
}

/// Waits until the file exists. An unreadable directory counts as not containing it.
async fn appeared(path: &Path, polls: &mut Interval) {
    loop {
        polls.tick().await;
        if tokio::fs::try_exists(path).await.unwrap_or(false) {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Under `cargo test`, these tests share a process, and so would receive each other's signals.
    static SIGNALS: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());

    #[tokio::test]
    async fn the_file_asks_once() {
        let _signals = SIGNALS.lock().await;
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("preempted");
        let mut requests = LeaveRequests::watch(Some(&path), false).unwrap();
        let wait = Duration::from_millis;
        let none = tokio::time::timeout(wait(700), requests.recv()).await;
        assert!(none.is_err());
        std::fs::write(&path, "").unwrap();
        let asked = tokio::time::timeout(wait(120_000), requests.recv()).await;
        assert!(asked.is_ok());
        let again = tokio::time::timeout(wait(700), requests.recv()).await;
        assert!(again.is_err());
    }

    #[tokio::test]
    async fn a_second_sigterm_counts_only_later_and_never_below_a_launcher() {
        use rustix::process::{Signal, getpid, kill_process};
        let _signals = SIGNALS.lock().await;
        let mut alone = LeaveRequests::watch(None, false).unwrap();
        let mut supervised = LeaveRequests::watch(None, true).unwrap();
        let terminate = || kill_process(getpid(), Signal::TERM).unwrap();
        let briefly = Duration::from_millis(200);
        terminate();
        alone.recv().await;
        supervised.recv().await;

        // However slow this test is, the next signal follows the first closely.
        alone.asked = Some(Instant::now() + Duration::from_secs(3600));
        terminate();
        assert!(tokio::time::timeout(briefly, alone.recv()).await.is_err());

        let earlier = Some(Instant::now() - ONE_REQUEST);
        (alone.asked, supervised.asked) = (earlier, earlier);
        terminate();
        alone.recv().await;
        let asked = tokio::time::timeout(briefly, supervised.recv()).await;
        assert!(asked.is_err());
    }
}
