//! Continues from what is durable or retained: a resumed run, and a rollback.

use std::collections::BTreeMap;
use std::time::Duration;

use super::parts::{BestWeights, Checkpoints, Dataset, History, LocalWorkers, SplitPaths};
use super::{Recipe, Run};
use crate::budget::ValidatedEpoch;
use crate::early_stopping::Standing;
use crate::event::{Fact, ListedFile, Position, StopReason};

/// The contents of a run directory.
#[derive(Debug, Clone, PartialEq)]
pub struct Resumed {
    pub fingerprint: String,
    pub split: SplitPaths,
    /// The files of the data, where the run directory has their list.
    pub files: Option<Vec<ListedFile>>,
    /// The validated epochs, in order.
    pub epochs: Vec<ValidatedEpoch>,
    /// The samples of the worst mistakes after each epoch, as far as the run directory has them.
    pub mistakes: BTreeMap<u32, Vec<u32>>,
    /// The epoch of the stored best weights.
    pub best_epoch: Option<u32>,
    /// The newest valid checkpoint.
    pub checkpoint: Option<Position>,
    /// The last generation that is on record.
    pub generation: u64,
    pub former: Former,
}

/// The coordinators that a run had before.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Former {
    pub taken: Duration,
    /// All of their own workers have ended. Otherwise some may come back.
    pub ended: bool,
}

/// Where early stopping stands after these epochs, and why nothing is left to train, if so.
pub fn standing_after(
    recipe: &Recipe,
    epochs: &[ValidatedEpoch],
) -> (Standing, Option<StopReason>) {
    let history = History::new(recipe.stopping, recipe.budget, epochs);
    (history.standing(), history.end())
}

impl Run {
    /// A run of which `former` coordinators have trained nothing.
    pub fn inherit(recipe: Recipe, former: Former) -> Self {
        let (count, max_restarts) = (recipe.local_ranks, recipe.max_restarts);
        Self {
            local_workers: LocalWorkers::new(count, max_restarts, !former.ended),
            before: former.taken,
            ..Self::new(recipe)
        }
    }

    /// A run that continues where `resumed` says it was, or further, if workers come back that
    /// still retain a state.
    pub fn resume(recipe: Recipe, resumed: Resumed) -> Self {
        let mut history = History::new(recipe.stopping, recipe.budget, &resumed.epochs);
        let best = history.best().map(|best| best.epoch);
        if let Some(stored) = resumed.best_epoch
            && (best.unwrap_or(0) + 1..=history.epochs()).contains(&stored)
        {
            history.prefer(stored);
        }
        let mut best_weights = BestWeights::new(resumed.best_epoch);
        if best_weights.stored() > history.epochs() {
            // Their loss went with the epochs that the run went back by.
            best_weights.undo(f64::NAN);
        }
        Self {
            position: Position::start_of(history.epochs() + 1),
            history,
            mistakes: resumed.mistakes,
            dataset: Dataset::remembered(resumed.fingerprint, resumed.split, resumed.files),
            generation: resumed.generation,
            best_weights,
            checkpoints: Checkpoints::new(recipe.checkpoints, resumed.checkpoint),
            initialized: true,
            stepped: resumed.checkpoint.is_some() || !resumed.epochs.is_empty(),
            resumed: true,
            ..Self::inherit(recipe, resumed.former)
        }
    }

    /// The same position, but for that after a validated epoch, which is the start of the next.
    pub fn normal(&self, position: Position) -> Position {
        let validated = position.epoch <= self.history.epochs();
        if validated && position.completed >= self.steps_of_an_epoch() {
            Position::start_of(position.epoch + 1)
        } else {
            position
        }
    }

    /// Where the run can go on with a state that a member retains.
    pub(super) fn restart_of(&self, retained: Position) -> Option<Position> {
        let at = if self.best_is_missing() {
            retained
        } else {
            self.normal(retained)
        };
        self.is_usable(at).then_some(at)
    }

    /// Whether the run can go on from a state: it is of this run's past, and, where the best
    /// weights are missing, comes before them, so that they are made again.
    pub(super) fn is_usable(&self, position: Position) -> bool {
        let steps = self.steps_of_an_epoch();
        let best = self.history.best().filter(|_| self.best_is_missing());
        let last = best.map_or(self.history.epochs() + 1, |best| best.epoch);
        position.epoch <= last && position.completed <= steps
    }

    /// How far the run is known to have come.
    pub(super) fn known(&self) -> Position {
        Position {
            epoch: self.history.epochs() + 1,
            completed: self.ledger.end(),
        }
    }

    /// Moves the run to the state that the next generation begins with.
    pub(super) fn move_to(&mut self, position: Position) {
        let known = self.known();
        if position < known {
            let stored = self.best_weights.stored();
            if let Some(loss) = (self.history.loss(stored)).filter(|_| stored >= position.epoch) {
                self.best_weights.undo(loss);
            }
            self.history.truncate(position.epoch - 1);
            self.best_weights.forget_since(position.epoch);
            self.checkpoints.discard_after(position);
            self.notify(Fact::RolledBack {
                position,
                stopping: self.history.standing(),
            });
        }
        if position.epoch != known.epoch {
            self.ledger.spans.clear();
        }
        self.ledger.rewind(position.completed, self.generation);
        self.position = position;
    }
}
