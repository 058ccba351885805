//! Decides when the best weights and checkpoints are saved, and which worker uploads them.

use super::parts::Member;
use super::phase::{Assembling, CheckpointLookup, Phase};
use super::{Run, Work};
use crate::event::{Command, Now, Position, SaveState, StopReason, WorkerId};

/// The maximum number of epochs that have steps after the newest durable checkpoint. Further steps wait for the run
/// directory. With fewer, a write that takes a little longer than an epoch would already delay training.
pub const MAX_UNSAVED_EPOCHS: u32 = 3;

impl Run {
    /// Returns whether the best epoch's weights are in the run directory.
    pub(super) fn best_is_stored(&self) -> bool {
        self.best_weights.are_stored(self.history.best())
    }

    /// Returns whether the best epoch's weights are neither in the run directory nor held by any member.
    pub(super) fn best_is_missing(&self) -> bool {
        !self.best_is_stored() && self.best_holder().is_none()
    }

    fn best_holder(&self) -> Option<WorkerId> {
        let best = self.history.best()?.epoch;
        let holders = self
            .members
            .iter()
            .filter(|(_, member)| member.best == Some(best));
        // An upload from the coordinator's machine does not compete with the gradients.
        let nearest = holders.min_by_key(|(_, member)| !member.address().is_empty());
        nearest.map(|(worker, _)| worker)
    }

    /// Returns whether to save neither the best weights nor a checkpoint after the epoch that has just ended.
    ///
    /// Skipping must not make training wait for [`MAX_UNSAVED_EPOCHS`]. So either the next checkpoint still has a whole
    /// epoch to arrive, or the run ends within that bound.
    pub(super) fn skips_saving(&self) -> bool {
        let goes_on = self.pause.is_none() && self.history.end().is_none();
        let first_unsaved = self.first_unsaved_epoch();
        let unsaved = self.history.epochs().saturating_sub(first_unsaved) + 1;
        let ends_within_bound = self.spec.budget.epochs < first_unsaved + MAX_UNSAVED_EPOCHS;
        goes_on
            && !self.probe_is_unsaved()
            && (unsaved == 1 || ends_within_bound)
            && self.checkpoints.may_skip(self.now, unsaved)
    }

    /// Returns the epoch from which a resume would continue.
    fn first_unsaved_epoch(&self) -> u32 {
        let newest = self.checkpoints.newest;
        newest.map_or(1, |at| self.normal(at).epoch)
    }

    /// Requests the best weights from a worker that holds them, unless they are already stored. Must not be
    /// called while a holder is in the middle of an epoch, because the command would end that epoch.
    pub(super) fn ask_for_best(&mut self) {
        if let Some(worker) = self.best_holder() {
            self.ask_for_best_of(worker);
        }
    }

    fn ask_for_best_of(&mut self, worker: WorkerId) {
        if let Some(best) = self.history.best()
            && self.best_weights.ask(worker, best)
        {
            self.ask_for_state(worker, SaveState::Best(best.epoch));
        }
    }

    pub(super) fn ask_for_state(&mut self, worker: WorkerId, what: SaveState) {
        if let Some(member) = self.members.get_mut(worker) {
            member.uploading = Some(self.now);
        }
        self.send(worker, Command::SaveState(what));
    }

    pub(super) fn on_upload_delayed(&mut self, worker: WorkerId, by: Now) {
        let member = self.members.get_mut(worker);
        if let Some(since) = member.and_then(|member| member.uploading.as_mut()) {
            *since = self.now.min(*since + by);
        }
    }

    pub(super) fn on_uploaded(&mut self, worker: WorkerId) {
        let member = self.members.get_mut(worker);
        if let Some(since) = member.and_then(|member| member.uploading.take()) {
            self.measure(Work::Upload, since);
        }
    }

    /// Returns whether the best weights are awaited from `worker`, which has left its process group. Requests
    /// them first, unless another member has a copy.
    pub(super) fn must_upload_best(&mut self, worker: WorkerId) -> bool {
        if let Some(best) = self.history.best() {
            let has = |member: &Member| member.best == Some(best.epoch);
            let other = |member: &Member| !member.draining && has(member);
            if self.members.get(worker).is_some_and(has) && self.members.find(other).is_none() {
                self.ask_for_best_of(worker);
            }
        }
        self.best_weights.awaited.is_from(worker)
    }

    pub(super) fn on_checkpoint_stored(&mut self, position: Position) {
        if let Phase::Assembling(Assembling { checkpoint, .. }) = &mut self.phase
            && matches!(checkpoint, CheckpointLookup::Found(_))
        {
            // This checkpoint is newer than the one that the lookup found.
            *checkpoint = CheckpointLookup::NotYet;
        }
        self.checkpoints
            .store(self.now, position, self.normal(position));
        self.time_remaining_uploads();
    }

    pub(super) fn on_best_stored(&mut self, epoch: u32) {
        self.best_weights.store(epoch);
        self.time_remaining_uploads();
    }

    /// Restarts the timeout of a worker that was asked for two files, because the arrival of the first has ended it.
    fn time_remaining_uploads(&mut self) {
        let (checkpoint, best) = (&self.checkpoints.awaited, &self.best_weights.awaited);
        for worker in checkpoint.worker().into_iter().chain(best.worker()) {
            if let Some(member) = self.members.get_mut(worker) {
                member.uploading.get_or_insert(self.now);
            }
        }
    }

    /// Stops training after a checkpoint with non-finite weights, which can never give a finite loss again.
    pub(super) fn on_checkpoint_unsound(&mut self) {
        self.checkpoints.give_up();
        self.stop_early(StopReason::NonFiniteLoss);
    }

    pub(super) fn on_checkpoint_found(&mut self, position: Option<Position>) {
        self.checkpoints.newest = position;
        match &mut self.phase {
            Phase::Assembling(Assembling { checkpoint, .. }) => {
                *checkpoint = CheckpointLookup::Found(position);
            }
            Phase::Finishing(finishing) => finishing.settled = CheckpointLookup::Found(position),
            _ => {}
        }
    }

    /// Returns whether the run directory has a checkpoint at `position` or later.
    pub(super) fn is_durable(&self, position: Position) -> bool {
        let newest = self.checkpoints.newest;
        newest.is_some_and(|at| self.normal(at) >= position)
    }

    /// Returns whether a step of the current epoch would exceed [`MAX_UNSAVED_EPOCHS`], or change an unsaved probe.
    pub(super) fn checkpoint_lags(&self) -> bool {
        let exceeds = self.position.epoch >= self.first_unsaved_epoch() + MAX_UNSAVED_EPOCHS;
        (exceeds || self.probe_is_unsaved()) && !self.checkpoints.given_up
    }

    /// Returns whether a linear probe has been validated, and is in no checkpoint. If the best weights are refitted,
    /// only that checkpoint has the validated head, which an ensemble needs.
    pub(super) fn probe_is_unsaved(&self) -> bool {
        self.spec.schedule.probes_first
            && self.history.epochs() == 1
            && self.first_unsaved_epoch() == 1
    }

    /// Returns whether the best weights are neither stored nor on their way, as after the loss of a spare that
    /// alone held them. No checkpoint can follow until a new generation has requested or reproduced them.
    pub(super) fn best_is_stranded(&self) -> bool {
        !self.best_is_stored() && !self.best_weights.awaited.is_any()
    }

    /// Requests a checkpoint from the running generation if one is due, or if training waits for one. Waits until the
    /// best weights are stored, because a run that loses them needs a checkpoint from before their epoch to
    /// reproduce them.
    pub(super) fn ask_for_checkpoint(&mut self) {
        if self.checkpoints.is_wanted(self.checkpoint_lags())
            && self.best_is_stored()
            && let (Phase::Training(_), Some(first)) = (&self.phase, self.members.lowest_rank())
        {
            self.checkpoints.ask(first, self.furthest_position());
            self.ask_for_state(first, SaveState::Checkpoint);
        }
    }
}
