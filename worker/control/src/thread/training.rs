//! One epoch on a rank: training steps, checksum comparisons, and the rank's shard of the validation set.

use std::sync::Arc;

use protocol::{EpochReport, Grouping, Report, SaveState, StateChecksum, StepReport};

use super::{Activity, Control, Progress};
use crate::inbox::{Grant, Inbox};
use crate::task::{State, Stepped, Task};

impl<S: State> Control<S> {
    /// Starts the next training step once it is granted. Before a checkpoint, a wait or the end of the epoch,
    /// it first collects the results of all pending steps.
    pub(super) fn next_step(&mut self, mut progress: Progress, inbox: &mut Inbox) -> Option<Task> {
        let index = progress.begun;
        let settled = progress.steps == index;
        let ended = index == progress.plan.local_counts.len();
        if ended && settled {
            self.check(progress);
            return self.queue.pop_front();
        }
        let completed = progress.plan.completed + index as u32;
        let due = self.check_every > 0 && completed.is_multiple_of(self.check_every);
        if due && !ended && progress.checked < index {
            if settled {
                self.check(progress);
                return self.queue.pop_front();
            }
            self.doing = Activity::Training(progress);
            return Some(Task::Settle);
        }
        let grant = if ended {
            Grant::Wait
        } else {
            inbox.try_grant(completed)
        };
        let task = match grant {
            Grant::Go => {
                progress.begun += 1;
                let plan = Arc::clone(&progress.plan);
                Task::Step { plan, index }
            }
            Grant::Checkpoint if settled => Task::Upload(SaveState::Checkpoint),
            Grant::Checkpoint => {
                let upload = Task::Upload(SaveState::Checkpoint);
                self.queue.push_back(upload);
                Task::Settle
            }
            Grant::Wait | Grant::Stop if !settled => Task::Settle,
            Grant::Wait => Task::Wait,
            Grant::Stop => return None,
        };
        self.doing = Activity::Training(progress);
        Some(task)
    }

    /// Queues a checksum of the training state, which the coordinator compares between ranks.
    pub(super) fn check(&mut self, progress: Progress) {
        self.doing = Activity::Checking(progress);
        self.queue.push_back(Task::Checksum);
    }

    pub(super) fn checked(&mut self, mut progress: Progress, checksum: u64) {
        let plan = Arc::clone(&progress.plan);
        progress.checked = progress.steps;
        let ended = progress.steps == plan.local_counts.len();
        self.report(Report::Checksum(StateChecksum {
            generation: plan.generation,
            epoch: plan.epoch,
            completed: plan.completed + progress.steps as u32,
            checksum,
        }));
        self.doing = if ended {
            Activity::Validating(progress)
        } else {
            Activity::Training(progress)
        };
    }

    pub(super) fn stepped(&mut self, mut progress: Progress, results: Vec<Stepped>) {
        let plan = Arc::clone(&progress.plan);
        for result in results {
            let samples = plan.local_counts[progress.steps];
            progress.steps += 1;
            progress.phases.add(&result.phases, 1.0);
            self.report(Report::Step(StepReport {
                generation: plan.generation,
                epoch: plan.epoch,
                completed: plan.completed + progress.steps as u32,
                loss_sum: result.loss_sum,
                samples,
                micro_batch: result.micro_batch,
                seconds: result.seconds,
                phases: result.phases,
            }));
        }
        self.doing = Activity::Training(progress);
    }

    /// Returns the next validation task, the epoch's report after the last chunk, or `None` if cancelled.
    pub(super) fn next_chunk(&mut self, mut progress: Progress, inbox: &Inbox) -> Option<Task> {
        if inbox.is_cancelled() {
            return None;
        }
        let plan = Arc::clone(&progress.plan);
        // A rank without validation chunks recomputes the statistics too, because any rank may upload the best weights.
        if progress.groups_begun < Grouping::GHOST.count(plan.batch_norm_samples.len()) {
            let index = progress.groups_begun;
            progress.groups_begun += 1;
            self.doing = Activity::Validating(progress);
            return Some(Task::RecomputeBatchNorm { plan, index });
        }
        let index = progress.chunks_begun;
        if index < plan.validation.len() {
            progress.chunks_begun += 1;
            self.doing = Activity::Validating(progress);
            return Some(Task::Validate { plan, index });
        }
        if progress.sums.len() < index {
            self.doing = Activity::Validating(progress);
            return Some(Task::Settle);
        }
        let report = EpochReport {
            generation: plan.generation,
            epoch: plan.epoch,
            loss_sum: self.state.as_ref().map_or(0.0, State::loss_sum),
            samples: plan.local_counts.iter().sum(),
            validation: progress.sums,
            phases: progress.phases,
            // Only the training thread sees the gradients, so it adds this number.
            skipped_steps: 0,
            out_of_fold: Default::default(),
        };
        Some(Task::Report(Report::EpochDone(report)))
    }
}
