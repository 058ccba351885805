//! Stall detection: in any phase, a worker that exceeds its timeout is reported, evicted and replaced. Among
//! ranks that wait for each other, the straggler is the rank that is furthest behind.

use super::parts::{Assignment, Member, Readiness};
use super::{Now, Phase, Run, Work};
use crate::event::{
    Activity, Fact, Heartbeat, LaunchError, LossCause, MemberInfo, Position, StallReport,
    WaitingRanks, WorkerId,
};

/// The position and activity of one rank, according to its latest heartbeat.
#[derive(Debug)]
struct RankStatus {
    member: MemberInfo,
    position: Position,
    activity: Activity,
    /// The time at which the rank's current activity began.
    since: Now,
}

impl Run {
    pub(super) fn on_heartbeat(&mut self, worker: WorkerId, heartbeat: Heartbeat) {
        let at = |heartbeat: &Heartbeat| (heartbeat.generation, heartbeat.position);
        // Such a heartbeat comes from a previous coordinator's group with the same generation number.
        let from_before = heartbeat.position > Position::start_of(self.position.epoch + 1);
        let Some(member) = self.members.get_mut(worker) else {
            return;
        };
        member.heard = Some(self.now);
        if let (Phase::Training(training), Some(reading)) = (&mut self.phase, heartbeat.gpu)
            && member.is_assigned()
        {
            training.gpu.add(reading);
        }
        if !(from_before && member.is_assigned())
            // A heartbeat that arrives out of order is stale.
            && member.heartbeat.is_none_or(|(_, last)| at(&last) <= at(&heartbeat))
        {
            // Time in which the coordinator was suspended does not count against the worker.
            let since = began(self.now, &heartbeat).max(self.awoke.unwrap_or_default());
            member.heartbeat = Some((since, heartbeat));
        }
    }

    /// Records the duration of `work` that began at `since`, to adapt its timeout.
    pub(super) fn measure(&mut self, work: Work, since: Now) {
        let seconds = self.now.saturating_sub(since).as_secs_f64();
        self.limits.observe(work, seconds);
    }

    /// Replaces the workers that have exceeded their timeout.
    pub(super) fn find_stall(&mut self) {
        self.restart_late();
        let late = |(worker, member): (WorkerId, &Member)| {
            let (activity, since) = self.awaited(worker, member)?;
            let late = self.is_late(activity, since);
            late.then_some((worker, activity, since))
        };
        let late = self.members.iter().find_map(late);
        if let Some((worker, activity, since)) = late {
            self.evict_stalled(worker, activity, since);
        }
        if self.phase.has_generation() {
            self.find_straggler();
        }
    }

    /// Returns the activity outside a process group that the run awaits from `member`, and the time of its latest
    /// progress. A cancelled upload does not count.
    fn awaited(&self, worker: WorkerId, member: &Member) -> Option<(Activity, Now)> {
        if let Phase::Finishing(finishing) = &self.phase
            && let Some(since) = finishing.awaited_since(worker)
        {
            let progressed = member.heartbeat.map_or(since, |(began, _)| began);
            return Some((Activity::Validation, since.max(progressed)));
        }
        let uploads =
            self.checkpoints.awaited.is_from(worker) || self.best_weights.awaited.is_from(worker);
        if let Some(since) = member.uploading.filter(|_| uploads) {
            return match (member.heartbeat, &self.phase) {
                // The upload follows validation, which has its own timeout.
                (Some((_, heartbeat)), Phase::Training(_))
                    if heartbeat.activity == Activity::Validation =>
                {
                    None
                }
                _ => Some((Activity::Uploading, since)),
            };
        }
        let (order, since) = match (member.readiness, &member.decoding, member.signing) {
            (Readiness::Joined, ..) => (Activity::Starting, member.joined),
            (.., Some((_, since))) => (Activity::Preparing, since),
            (Readiness::Preparing, Some(decoding), _) => (Activity::Preparing, decoding.reported),
            _ => return None,
        };
        Some(match member.heartbeat {
            // A reconnecting worker may still be busy with its previous activity.
            Some((began, heartbeat)) if heartbeat.activity != Activity::Idle => {
                (heartbeat.activity, since.max(began))
            }
            _ => (order, since),
        })
    }

    /// Returns whether an activity that last progressed at `since` has exceeded its timeout.
    fn is_late(&self, activity: Activity, since: Now) -> bool {
        let limit = self.limits.of(Work::of(activity));
        let limit = match self.phase {
            Phase::Finishing(_) => limit.max(self.spec.grace),
            _ => limit,
        };
        self.now.saturating_sub(since) >= limit
    }

    /// Restarts the local workers whose processes are running but did not join in time.
    fn restart_late(&mut self) {
        for local_rank in 0..self.spec.local_ranks {
            if self.needs_workers()
                && self.members.with_local_rank(local_rank).is_none()
                && let Some(started) = self.local_workers.started_at(local_rank)
                && self.is_late(Activity::Starting, started)
            {
                let seconds = self.now.saturating_sub(started).as_secs();
                self.report_launch(local_rank, LaunchError::NotJoined { seconds });
                self.local_workers.give_up(local_rank);
                self.restart(local_rank, None);
            }
        }
    }

    /// Reports and evicts the rank that blocks the others. Aborts the process group if no single rank is
    /// behind.
    fn find_straggler(&mut self) {
        let statuses = self.statuses();
        let patience = self.first_step_limit().unwrap_or_default();
        let moves = |status: &RankStatus| {
            self.now < status.since + patience || !self.is_late(status.activity, status.since)
        };
        if statuses.iter().any(moves) {
            return;
        }
        let Some(straggler) = slowest(&statuses) else {
            return;
        };
        let report = report(self.now, &statuses, straggler);
        if is_alone(&statuses, straggler) {
            return self.evict_by(report);
        }
        let worker = straggler.member.worker;
        let all_wait = report.waiting.is_some() && report.activity != Activity::DataWait;
        self.notify(Fact::Stalled(report.clone()));
        self.on_broken_group(worker, LossCause::Stalled(Box::new(report)));
        // Not even NCCL's watchdog has freed these ranks, so they may be evicted before they leave the group.
        if all_wait && self.goes_on() {
            self.peer_to_peer.hung();
            self.blame_peer_to_peer();
        }
    }

    /// Returns the longer timeout of a group of GPUs that has formed, but has not completed a step yet.
    fn first_step_limit(&self) -> Option<Now> {
        let is_first = !self.generation_stepped && !matches!(self.phase, Phase::Forming(_));
        let applies = is_first && self.all_scans(|scan| scan.on_gpu);
        applies.then(|| self.limits.of_first_gpu_step())
    }

    /// Returns the status of each rank that could be blocking the others. This excludes ranks that only wait
    /// for the coordinator, and ranks that are still waiting for the address of rank 0's store.
    fn statuses(&self) -> Vec<RankStatus> {
        let (granted, announced) = match &self.phase {
            Phase::Training(training) => (training.granted, true),
            Phase::Forming(forming) => (0, forming.announced),
            _ => (0, true),
        };
        let status = |(worker, member, assignment): (WorkerId, &Member, &Assignment)| {
            let current =
                |(_, heartbeat): &(Now, Heartbeat)| heartbeat.generation == self.generation;
            let (position, activity, since) = match member.heartbeat.filter(current) {
                Some((since, heartbeat)) => (heartbeat.position, heartbeat.activity, since),
                // The rank has not started the rendezvous yet.
                None => (Position::start_of(0), Activity::Forming, assignment.since),
            };
            let waits = activity == Activity::Idle
                && (assignment.in_group && assignment.completed >= granted);
            let told = announced || assignment.rank == 0;
            (told && !waits).then(|| RankStatus {
                member: member.info(worker),
                position,
                activity,
                since: since.max(assignment.since),
            })
        };
        self.members.assigned().filter_map(status).collect()
    }

    /// Evicts a member that has been stuck in `activity` since the time `since`.
    fn evict_stalled(&mut self, worker: WorkerId, activity: Activity, since: Now) {
        if let Some(member) = self.info(worker) {
            self.evict_by(StallReport {
                member,
                activity,
                step: self.position.completed,
                seconds: self.now.saturating_sub(since).as_secs_f64(),
                waiting: None,
            });
        }
    }

    fn evict_by(&mut self, report: StallReport) {
        let worker = report.member.worker;
        self.notify(Fact::Stalled(report.clone()));
        self.evict(worker, LossCause::Stalled(Box::new(report)));
    }
}

/// Returns the start time of the heartbeat's activity. An invalid duration counts as 0.
fn began(at: Now, heartbeat: &Heartbeat) -> Now {
    let seconds = Now::try_from_secs_f64(heartbeat.seconds).unwrap_or_default();
    at.saturating_sub(seconds)
}

/// Returns a sort key for a rank's progress. Among ranks that wait for each other, the straggler has the
/// lowest.
fn progress(status: &RankStatus) -> (Position, u8) {
    let stage = match status.activity {
        Activity::Idle
        | Activity::Starting
        | Activity::Preparing
        | Activity::Forming
        | Activity::Uploading => 0,
        Activity::DataWait => 1,
        Activity::Forward => 2,
        Activity::Backward => 3,
        Activity::Optimizer => 4,
        Activity::Validation => 5,
    };
    (status.position, stage)
}

fn slowest(statuses: &[RankStatus]) -> Option<&RankStatus> {
    statuses
        .iter()
        .min_by_key(|status| (progress(status), status.member.rank))
}

fn is_alone(statuses: &[RankStatus], straggler: &RankStatus) -> bool {
    let same = |status: &&RankStatus| progress(status) == progress(straggler);
    statuses.iter().filter(same).count() == 1 && statuses.len() > 1
}

fn report(now: Now, statuses: &[RankStatus], straggler: &RankStatus) -> StallReport {
    let is_other = |status: &&RankStatus| status.member.rank != straggler.member.rank;
    let others = || statuses.iter().filter(is_other);
    StallReport {
        member: straggler.member.clone(),
        activity: straggler.activity,
        step: straggler.position.completed,
        seconds: now.saturating_sub(straggler.since).as_secs_f64(),
        waiting: others().next().map(|first| WaitingRanks {
            ranks: others().filter_map(|status| status.member.rank).collect(),
            activity: first.activity,
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{at, rank};

    #[test]
    fn the_rank_that_is_behind_is_named_and_not_those_that_wait_for_it() {
        let status = |(number, activity, since)| RankStatus {
            member: rank(number),
            position: at(1, 412),
            activity,
            since: Now::from_millis(since),
        };
        let backward = Activity::Backward;
        let ranks = [
            (0, backward, 3_000),
            (1, backward, 3_100),
            (3, Activity::DataWait, 2_800),
        ];
        let statuses = ranks.map(status);
        let straggler = slowest(&statuses).unwrap();
        assert_eq!(
            report(Now::from_millis(10_000), &statuses, straggler).to_string(),
            "rank 3 on host-3 has been in data wait at step 412 for 7.2 s; ranks 0, 1 in all-reduce"
        );
        assert!(is_alone(&statuses, straggler) && !is_alone(&statuses[..2], &statuses[0]));
    }
}
