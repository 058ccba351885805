//! Limits the number of concurrent sessions, uploads and downloads, and tracks which workers have a live
//! session. It does not inspect messages.

use std::collections::HashSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tonic::Status;

use super::limits::{MAX_DOWNLOADS, MAX_SESSIONS, MAX_SESSIONS_PENDING, MAX_UPLOADS};

/// The concurrency limits and the set of live sessions. Clones share this state.
#[derive(Debug, Clone)]
pub struct Admission {
    pending: Arc<Semaphore>,
    uploads: Arc<Semaphore>,
    downloads: Arc<Semaphore>,
    live: Arc<Mutex<HashSet<u64>>>,
}

/// A slot for one session or transfer, released on drop.
pub type Permit = OwnedSemaphorePermit;

/// A guard that marks a worker's session as live until it is dropped.
#[derive(Debug)]
pub struct LiveSession {
    worker: u64,
    live: Arc<Mutex<HashSet<u64>>>,
}

impl Default for Admission {
    fn default() -> Self {
        Self {
            pending: Arc::new(Semaphore::new(MAX_SESSIONS_PENDING)),
            uploads: Arc::new(Semaphore::new(MAX_UPLOADS)),
            downloads: Arc::new(Semaphore::new(MAX_DOWNLOADS)),
            live: Arc::default(),
        }
    }
}

impl Admission {
    /// Acquires a permit for a session that has not sent its `Register` yet.
    pub fn session(&self) -> Result<Permit, Status> {
        if lock(&self.live).len() >= MAX_SESSIONS {
            return Err(exhausted(MAX_SESSIONS, "sessions are open"));
        }
        acquire(&self.pending, MAX_SESSIONS_PENDING, "sessions are starting")
    }

    /// Marks the session of the registered `worker` as live, until the returned guard is dropped.
    pub fn live(&self, worker: u64) -> LiveSession {
        lock(&self.live).insert(worker);
        LiveSession {
            worker,
            live: Arc::clone(&self.live),
        }
    }

    /// Checks that `worker` has a live session, which it needs to transfer files.
    pub fn known(&self, worker: u64) -> Result<(), Status> {
        if lock(&self.live).contains(&worker) {
            return Ok(());
        }
        Err(Status::not_found(format!("worker {worker} has no session")))
    }

    pub fn download(&self) -> Result<Permit, Status> {
        acquire(&self.downloads, MAX_DOWNLOADS, "downloads are in progress")
    }

    /// Waits for an upload permit. A waiting upload holds no data, whereas rejecting it would fail a worker
    /// only because the disk is slow.
    pub async fn upload(&self) -> Result<Permit, Status> {
        let permit = Arc::clone(&self.uploads).acquire_owned().await;
        permit.map_err(|error| Status::internal(error.to_string()))
    }
}

impl Drop for LiveSession {
    fn drop(&mut self) {
        lock(&self.live).remove(&self.worker);
    }
}

fn acquire(permits: &Arc<Semaphore>, limit: usize, what: &str) -> Result<Permit, Status> {
    let permit = Arc::clone(permits).try_acquire_owned();
    permit.map_err(|_| exhausted(limit, what))
}

fn exhausted(limit: usize, what: &str) -> Status {
    Status::resource_exhausted(format!("{limit} {what}, the maximum; try again"))
}

/// Locks the set, ignoring poisoning: a panic cannot leave a set of IDs inconsistent.
fn lock(live: &Mutex<HashSet<u64>>) -> MutexGuard<'_, HashSet<u64>> {
    live.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use tonic::Code;

    use super::*;

    #[tokio::test]
    async fn an_upload_waits_for_a_place() {
        let admission = Admission::default();
        let mut permits = Vec::new();
        for _ in 0..MAX_UPLOADS {
            permits.push(admission.upload().await.unwrap());
        }
        let late = admission.clone();
        let late = tokio::spawn(async move { late.upload().await.map(drop) });
        tokio::task::yield_now().await;
        assert!(!late.is_finished());
        permits.pop();
        assert!(late.await.unwrap().is_ok());
    }

    #[test]
    fn permits_are_limited_and_released() {
        let admission = Admission::default();
        let refusal = || admission.session().unwrap_err().code();
        let waiting = [(); MAX_SESSIONS_PENDING].map(|()| admission.session().unwrap());
        assert_eq!(refusal(), Code::ResourceExhausted);
        drop(waiting);

        let live = admission.live(3);
        assert!(admission.known(3).is_ok());
        assert_eq!(admission.known(4).unwrap_err().code(), Code::NotFound);
        drop(live);
        assert_eq!(admission.known(3).unwrap_err().code(), Code::NotFound);
        let crowd = Vec::from_iter((0..MAX_SESSIONS as u64).map(|at| admission.live(at)));
        assert_eq!(refusal(), Code::ResourceExhausted);
        drop(crowd);
        assert!(admission.session().is_ok());
    }
}
