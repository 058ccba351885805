//! The health file, which holds the worker's state as one word. It is rewritten every second and removed on
//! exit. A liveness probe only has to check that the file is recent, and needs no port or extra program.

use std::path::{Path, PathBuf};
use std::time::Duration;

use protocol::Activity;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::trainer::activity::ActivityTracker;

const INTERVAL: Duration = Duration::from_secs(1);
const CONNECTING: &str = "connecting";
/// The age at which a launcher takes a worker's health file for stale.
const STALE: Duration = Duration::from_secs(10);
/// The states in the order in which one worker's state stands for all workers of its launcher.
const PRECEDENCE: [&str; 4] = ["training", "reconnecting", "preparing", "waiting"];

#[derive(Debug, Clone, Default)]
pub(crate) enum State {
    /// The worker is connecting to the coordinator and has no training state yet.
    #[default]
    Connecting,
    /// The worker has a session, and the file shows the training thread's activity.
    Joined(ActivityTracker),
    /// The worker has lost the coordinator and keeps its training state while it reconnects.
    Reconnecting,
    /// The process is a launcher, whose workers write these health files.
    Launching(Vec<PathBuf>),
}

impl State {
    /// Returns the content of the health file, or `None` if the file should go stale.
    async fn word(&self) -> Option<&'static str> {
        Some(match self {
            Self::Launching(files) => return summary(files).await,
            Self::Connecting => CONNECTING,
            Self::Reconnecting => "reconnecting",
            Self::Joined(activity) => match activity.snapshot().activity {
                Activity::Idle => "waiting",
                Activity::Preparing => "preparing",
                _ => "training",
            },
        })
    }
}

/// Returns the state of a launcher, or `None` if one of its workers has stopped rewriting its file. A worker
/// that is starting or has exited has no file.
async fn summary(files: &[PathBuf]) -> Option<&'static str> {
    let mut words = Vec::new();
    for file in files {
        let written = tokio::fs::metadata(file)
            .await
            .and_then(|metadata| metadata.modified());
        if written.is_ok_and(|time| time.elapsed().is_ok_and(|age| age > STALE)) {
            return None;
        }
        words.extend(tokio::fs::read_to_string(file).await.ok());
    }
    let occurs = |state: &&str| words.iter().any(|word| word.trim_end() == *state);
    Some(PRECEDENCE.into_iter().find(occurs).unwrap_or(CONNECTING))
}

/// The handle of the task that writes the health file.
#[derive(Debug)]
pub(crate) struct Health {
    /// Dropping this sender stops the task.
    state: watch::Sender<State>,
    writer: Option<JoinHandle<()>>,
}

impl Health {
    /// Starts writing the health file, if `file` is given. It must be called within a tokio runtime. A task
    /// of that runtime rewrites the file, so the file goes stale if the runtime hangs.
    ///
    /// # Errors
    /// Fails if the first write fails. Later failures are only logged.
    pub(crate) async fn start(file: Option<&Path>) -> Result<Self, String> {
        let (state, watched) = watch::channel(State::default());
        if let Some(path) = file {
            let written = write(path, CONNECTING).await;
            written.map_err(|error| format!("cannot write --health-file: {error}"))?;
        }
        let writer = file.map(|path| tokio::spawn(rewrite(path.to_owned(), watched)));
        Ok(Self { state, writer })
    }

    pub(crate) fn set(&self, state: State) {
        self.state.send_replace(state);
    }

    /// Stops the writer and removes the health file.
    pub(crate) async fn stop(self) {
        if let Some(task) = self.writer {
            drop(self.state);
            // This fails only if the task panicked, which leaves a stale file.
            let _ = task.await;
        }
    }
}

/// Rewrites the health file every second until the sender of `state` is dropped, then removes it.
async fn rewrite(path: PathBuf, mut state: watch::Receiver<State>) {
    let mut ticks = tokio::time::interval(INTERVAL);
    loop {
        tokio::select! {
            _ = state.wait_for(|_| false) => break,
            _ = ticks.tick() => {}
        }
        let state = state.borrow().clone();
        let Some(word) = state.word().await else {
            continue;
        };
        if let Err(error) = write(&path, word).await {
            tracing::warn!(path = %path.display(), %error, "cannot write the health file");
        }
    }
    // If the removal fails, the file goes stale, which also fails a health check.
    let _ = tokio::fs::remove_file(&path).await;
}

/// Replaces the health file atomically, so that readers never see a partial word.
async fn write(path: &Path, word: &str) -> std::io::Result<()> {
    let new = path.with_added_extension("new");
    tokio::fs::write(&new, format!("{word}\n")).await?;
    tokio::fs::rename(&new, path).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_file_contains_the_state_until_the_worker_ends() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("health");
        let read = || std::fs::read_to_string(&path).unwrap();
        let health = Health::start(Some(&path)).await.unwrap();
        assert_eq!(read(), "connecting\n");
        let activity = ActivityTracker::default();
        health.set(State::Joined(activity.clone()));
        activity.enter(Activity::Forward);
        let deadline = tokio::time::Instant::now() + Duration::from_secs(30);
        while read() != "training\n" {
            assert!(tokio::time::Instant::now() < deadline, "{}", read());
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        health.stop().await;
        assert!(!path.exists());
        let absent = folder.path().join("absent/health");
        assert!(Health::start(Some(&absent)).await.is_err());
    }

    #[tokio::test]
    async fn a_launcher_is_in_a_run_with_any_worker_and_goes_stale_with_any() {
        let folder = tempfile::tempdir().unwrap();
        let files = ["0", "1", "2"].map(|name| folder.path().join(name));
        assert_eq!(summary(&files).await, Some("connecting"));
        write(&files[0], "waiting").await.unwrap();
        write(&files[2], "training").await.unwrap();
        assert_eq!(summary(&files).await, Some("training"));
        let long_ago = std::time::SystemTime::now() - 2 * STALE;
        let hung = std::fs::File::open(&files[0]).unwrap();
        hung.set_modified(long_ago).unwrap();
        assert_eq!(summary(&files).await, None);
    }
}
