//! Tracks the workers' uploads into the run directory: the best weights and checkpoints.

use crate::WorkerId;
use crate::early_stopping::Best;
use crate::event::{Now, Position};
use crate::run::Cadence;

/// The share of an epoch from which on [`Cadence::Adaptive`] counts the time of saving as costly.
const COSTLY_SHARE: f64 = 0.05;

/// The pending upload, if there is one, and the worker from which it was requested.
#[derive(Debug)]
pub(crate) struct Awaited<T>(Option<(WorkerId, T)>);

impl<T> Awaited<T> {
    pub(crate) fn worker(&self) -> Option<WorkerId> {
        self.0.as_ref().map(|(worker, _)| *worker)
    }

    pub(crate) fn is_from(&self, worker: WorkerId) -> bool {
        self.worker() == Some(worker)
    }

    pub(crate) fn is_any(&self) -> bool {
        self.0.is_some()
    }

    /// Cancels the pending upload, so that it is no longer accepted if it arrives.
    pub(crate) fn forget(&mut self) {
        self.0 = None;
    }

    /// Cancels the pending upload if it was requested from `worker`, which is gone.
    pub(crate) fn forget_worker(&mut self, worker: WorkerId) {
        self.0.take_if(|(from, _)| *from == worker);
    }
}

/// Tracks whether the run directory has the best epoch's weights, and which worker is uploading them.
#[derive(Debug)]
pub(crate) struct BestWeights {
    /// The epoch of the weights in the run directory.
    stored: Option<u32>,
    pub(crate) awaited: Awaited<u32>,
    /// The validation loss of the stored weights, if the run has rolled back to before their epoch.
    undone: Option<f64>,
}

impl BestWeights {
    pub(crate) fn new(stored: Option<u32>) -> Self {
        Self {
            stored,
            awaited: Awaited(None),
            undone: None,
        }
    }

    /// Returns whether the run directory has the weights of `best`. Weights of a later epoch also count: the
    /// run was rolled back to before that epoch, and is about to repeat it. Those of an earlier attempt at the best
    /// epoch do not count.
    pub(crate) fn are_stored(&self, best: Option<Best>) -> bool {
        best.is_none_or(|best| {
            self.stored > Some(best.epoch)
                || self.stored == Some(best.epoch) && self.undone.is_none()
        })
    }

    /// Returns the epoch of the weights in the run directory, or 0 if there are none.
    pub(crate) fn stored(&self) -> u32 {
        self.stored.unwrap_or(0)
    }

    /// Records a request to `worker` for the weights of `best`, unless they are stored or already requested.
    /// Returns whether the request must be sent.
    pub(crate) fn ask(&mut self, worker: WorkerId, best: Best) -> bool {
        let asks = !self.are_stored(Some(best)) && !self.awaited.is_any();
        if asks {
            self.awaited.0 = Some((worker, best.epoch));
        }
        asks
    }

    pub(crate) fn is_upload(&self, worker: WorkerId, epoch: u32) -> bool {
        self.awaited.0 == Some((worker, epoch))
    }

    pub(crate) fn store(&mut self, epoch: u32) {
        self.stored = Some(epoch);
        self.undone = None;
        self.awaited.0.take_if(|(_, awaited)| *awaited == epoch);
    }

    /// Records a rollback to before the epoch of the stored weights, whose validation loss was `loss`.
    pub(crate) fn undo(&mut self, loss: f64) {
        self.undone.get_or_insert(loss);
    }

    /// Cancels a pending upload of the weights of `epoch` or later.
    pub(crate) fn forget_since(&mut self, epoch: u32) {
        self.awaited.0.take_if(|(_, awaited)| *awaited >= epoch);
    }

    /// Invalidates the stored weights if their epoch was just repeated with a different `loss`, as happens
    /// with other settings or workers. Returns whether it did.
    pub(crate) fn outdate(&mut self, epoch: u32, loss: f64) -> bool {
        if self.stored != Some(epoch) {
            return false;
        }
        let undone_loss = self.undone.take();
        let outdated = undone_loss.is_some_and(|before| before.to_bits() != loss.to_bits());
        if outdated {
            self.stored = None;
        }
        outdated
    }
}

/// Tracks when a checkpoint is due, which worker is uploading it, and which checkpoint is the newest.
#[derive(Debug)]
pub(crate) struct Checkpoints {
    cadence: Cadence,
    /// Whether a checkpoint is due and has not been stored yet.
    due: bool,
    /// The time, and the step of the epoch, at which a checkpoint last became due.
    last: (Now, u32),
    /// How long after becoming due the newest checkpoint was stored.
    delay: Now,
    /// The pending upload, with the earliest position that satisfies the request.
    pub(crate) awaited: Awaited<Position>,
    /// The position of the newest checkpoint that is known to be in the run directory.
    pub(crate) newest: Option<Position>,
    /// Whether checkpointing has stopped because the weights are not finite.
    pub(crate) given_up: bool,
}

impl Checkpoints {
    pub(crate) fn new(cadence: Cadence, newest: Option<Position>) -> Self {
        Self {
            cadence,
            due: false,
            last: (Now::ZERO, 0),
            delay: Now::ZERO,
            awaited: Awaited(None),
            newest,
            given_up: false,
        }
    }

    pub(crate) fn give_up(&mut self) {
        self.awaited.forget();
        self.given_up = true;
    }

    /// Records that an epoch continues from step `completed`, which may precede the last checkpoint.
    pub(crate) fn resume_epoch(&mut self, completed: u32) {
        self.last.1 = self.last.1.min(completed);
    }

    /// Records that all ranks have completed `steps` steps of the epoch, which may make a checkpoint due.
    pub(crate) fn completed(&mut self, now: Now, steps: u32) {
        let (since, step) = self.last;
        let due = match self.cadence {
            Cadence::EpochsOnly | Cadence::Adaptive => false,
            Cadence::Steps(every) => steps >= step + every,
            Cadence::Seconds(every) => now.saturating_sub(since).as_secs_f64() >= every,
        };
        if due {
            self.last = (now, steps);
            self.due = true;
        }
    }

    /// Returns whether the cadence and the cost of saving let the epoch that ends `now` go without it. That epoch is the
    /// last of `unsaved_epochs` since the newest checkpoint.
    pub(crate) fn may_skip(&self, now: Now, unsaved_epochs: u32) -> bool {
        let epoch = now.saturating_sub(self.last.0) / unsaved_epochs;
        let is_current = self.newest.is_some() && !self.due;
        self.cadence == Cadence::Adaptive && is_current && self.delay > epoch.mul_f64(COSTLY_SHARE)
    }

    /// Records the end of an epoch, which makes a checkpoint due.
    pub(crate) fn finish_epoch(&mut self, now: Now) {
        self.last = (now, 0);
        self.due = true;
    }

    /// Returns whether to request a checkpoint. One that `lags` is replaced even if none is due.
    pub(crate) fn is_wanted(&self, lags: bool) -> bool {
        (self.due || lags) && !self.awaited.is_any() && !self.given_up
    }

    /// Records a request to `worker` for a checkpoint at `from` or later. Returns whether the request is new.
    pub(crate) fn ask(&mut self, worker: WorkerId, from: Position) -> bool {
        self.awaited.0.replace((worker, from)) != Some((worker, from))
    }

    /// Records that the checkpoint at `position` is stored. Training would resume from it at `restart`.
    pub(crate) fn store(&mut self, now: Now, position: Position, restart: Position) {
        self.newest = self.newest.max(Some(position));
        let answered = self.awaited.0.take_if(|(_, from)| restart >= *from);
        if answered.is_some() {
            self.due = false;
            self.delay = now.saturating_sub(self.last.0);
        }
    }

    /// Forgets a checkpoint after `position`, to which the run was rolled back.
    pub(crate) fn discard_after(&mut self, position: Position) {
        self.newest.take_if(|newest| *newest > position);
    }
}
