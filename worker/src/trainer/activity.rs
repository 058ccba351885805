//! What the training thread does. The thread writes it, and the agent reports it every second,
//! however long the thread is busy.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Instant;

use protocol::{Activity, Position};

/// A snapshot of the training thread.
#[derive(Debug, Clone, Copy)]
pub struct Snapshot {
    pub generation: u64,
    /// How far its state has come.
    pub position: Position,
    pub activity: Activity,
    /// Since when, or since its last progress.
    pub since: Instant,
    /// The layers that were computed by then.
    layers: u64,
}

/// Shared by the training thread and the agent.
#[derive(Debug, Clone)]
pub struct ActivityTracker(Arc<Mutex<Snapshot>>);

impl Default for ActivityTracker {
    fn default() -> Self {
        Self(Arc::new(Mutex::new(Snapshot {
            generation: 0,
            position: Position::default(),
            activity: Activity::Idle,
            since: Instant::now(),
            layers: 0,
        })))
    }
}

impl ActivityTracker {
    /// Begins an activity; also the same one again, as with the next chunk of a validation.
    pub fn enter(&self, activity: Activity) {
        tracing::debug!(phase = ?activity, "training thread");
        self.change(|now| {
            now.activity = activity;
            now.since = Instant::now();
        });
    }

    /// It makes progress in the same activity, as with each image that is decoded.
    pub fn renew(&self) {
        self.change(|now| now.since = Instant::now());
    }

    /// Sets the generation, and how far the state has come.
    pub fn at(&self, generation: u64, position: Position) {
        self.change(|now| {
            now.generation = generation;
            now.position = position;
        });
    }

    /// What it does now. A layer is progress, as a step of a slow machine takes minutes.
    pub fn snapshot(&self) -> Snapshot {
        self.snapshot_at(kernels::layers_computed())
    }

    fn snapshot_at(&self, layers: u64) -> Snapshot {
        self.change(|now| {
            if std::mem::replace(&mut now.layers, layers) != layers {
                now.since = Instant::now();
            }
            *now
        })
    }

    /// Plain values stay usable when the other side has panicked.
    fn change<T>(&self, change: impl FnOnce(&mut Snapshot) -> T) -> T {
        change(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn each_layer_of_a_step_is_progress_and_a_hang_is_none() {
        let activity = ActivityTracker::default();
        activity.enter(Activity::Forward);
        let mut last = activity.snapshot_at(0).since;
        for (layers, moves) in [(1, true), (1, false), (2, true)] {
            std::thread::sleep(Duration::from_millis(2));
            let since = activity.snapshot_at(layers).since;
            assert_eq!(std::mem::replace(&mut last, since) < since, moves);
        }
    }
}
