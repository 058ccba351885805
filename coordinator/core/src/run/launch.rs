//! Decides which local worker processes the launcher starts, and handles their exits.

use super::parts::{Exit, Lost, Member};
use super::{Pause, Phase, Run};
use crate::event::{
    Action, EnvironmentError, Fact, LaunchError, Loss, LossCause, ProcessStatus, RunError,
};

impl Run {
    /// Starts a process for every local rank that needs one, unless the run needs no more workers.
    pub(super) fn launch_missing(&mut self) {
        if self.needs_workers() {
            let has_member = |local_rank| self.members.with_local_rank(local_rank).is_some();
            for local_rank in self.local_workers.start_missing(self.now, has_member) {
                self.out.push(Action::Launch { local_rank });
            }
        }
    }

    /// Starts a replacement for a lost local worker, unless its local rank has reached the restart limit.
    pub(super) fn restart(&mut self, local_rank: u32, lost: Option<&Member>) {
        let lost = lost.map(|member| Lost {
            pid: member.pid,
            from_before: member.from_before,
        });
        if self.needs_workers() && self.local_workers.restart(local_rank, lost) {
            self.out.push(Action::Launch { local_rank });
        }
    }

    /// Returns whether the run continues: it is not finishing, and no stop is pending.
    pub(super) fn goes_on(&self) -> bool {
        let ending = matches!(self.phase, Phase::Finishing(_) | Phase::Closed);
        !ending && !matches!(self.pause, Some(Pause::Stop(_)))
    }

    /// Returns whether a lost worker is worth replacing: the run continues, or it lacks its best weights or test
    /// results and has the time to wait for them.
    pub(super) fn needs_workers(&self) -> bool {
        let Phase::Finishing(finishing) = &self.phase else {
            return self.goes_on();
        };
        finishing.deadline.is_none() && (finishing.lacks_test_results() || !self.best_is_stored())
    }

    /// Returns the number of local ranks that have no member but may still get one.
    pub(super) fn vacant_local_ranks(&self) -> usize {
        let has_member = |local_rank| self.members.with_local_rank(local_rank).is_some();
        self.local_workers.vacant(has_member)
    }

    /// Handles a process that could not be spawned. This fails the run only if training has not started.
    pub(super) fn on_launch_failed(&mut self, local_rank: u32, error: String) {
        if self.initialized {
            // A retry would fail in the same way.
            self.local_workers.give_up(local_rank);
            self.local_workers.close(Some(local_rank));
            self.report_launch(local_rank, LaunchError::NotStarted(error));
        } else {
            self.fail(EnvironmentError::LaunchFailed(error).into());
        }
    }

    pub(super) fn report_launch(&mut self, local_rank: u32, error: LaunchError) {
        self.failures.lose(Loss::LaunchFailed {
            local_rank,
            error: error.clone(),
        });
        self.notify(Fact::LaunchFailed { local_rank, error });
    }

    pub(super) fn on_exited(&mut self, local_rank: u32, pid: u32, status: ProcessStatus) {
        let holder = self.members.with_local_rank(local_rank);
        let member = holder.filter(|id| {
            self.members
                .get(*id)
                .is_some_and(|member| member.pid == pid)
        });
        let of_member = member.is_some();
        let (exit, current) = self.local_workers.exited(local_rank, pid, of_member);
        let replaceable = current && holder.is_none();
        match exit {
            Exit::OfMember => {
                if let Some(worker) = member {
                    self.on_lost(worker, LossCause::ProcessExited(status));
                }
                return;
            }
            Exit::AfterLoss => {
                self.failures.lose(Loss::Exited { local_rank, status });
                self.notify(Fact::Exited { local_rank, status });
            }
            Exit::BeforeJoining if replaceable => {
                self.failures.lose(Loss::ExitedEarly { local_rank, status });
            }
            Exit::BeforeJoining | Exit::Displaced => {}
        }
        if !replaceable || self.local_workers.is_closed(local_rank) {
            return;
        }
        // Before training starts, a process that exits without having joined may fail the run.
        let fatal = exit == Exit::BeforeJoining && !self.initialized;
        // A process that exited on its own would do so again, so a fatal exit is retried only after a signal.
        if !fatal || matches!(status, ProcessStatus::Signal(_)) {
            self.restart(local_rank, None);
        }
        if fatal && self.goes_on() && !self.local_workers.is_coming(local_rank) {
            self.fail(RunError::ExitedEarly { local_rank, status });
        }
    }
}
