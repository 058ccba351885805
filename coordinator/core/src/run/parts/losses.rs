//! Tracks lost workers and process groups, to decide whether the run can continue and to report outages.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::event::{Fact, Loss, Now, OutageCause, Position};
use crate::run::Quarantine;

/// The number of consecutive process group failures that the run tolerates, if no member is lost and no step
/// is completed in between.
const MAX_GROUP_FAILURES: u32 = 5;

/// Workers that a host loses within this time count as one loss. A machine with eight GPUs would otherwise be
/// quarantined by one crash of its launcher.
const ONE_LOSS: Duration = Duration::from_secs(5);

/// The latest failure, and the number of process group failures since the last step.
#[derive(Debug, Default)]
pub(crate) struct Failures {
    /// The number of consecutive process groups that broke although their members were alive.
    groups: u32,
    pub(crate) last: Option<Loss>,
    /// The time until which workers that were cut off from the coordinator try to reconnect.
    pub(crate) reconnects_until: Now,
}

impl Failures {
    pub(crate) fn lose(&mut self, loss: Loss) {
        self.last = Some(loss);
    }

    /// Records a process group that broke although its members are alive. Returns the number of consecutive
    /// failures if it exceeds the limit.
    pub(crate) fn break_group(&mut self, loss: Loss) -> Option<u32> {
        self.last = Some(loss);
        self.groups += 1;
        (self.groups > MAX_GROUP_FAILURES).then_some(self.groups)
    }

    pub(crate) fn broken_groups(&self) -> u32 {
        self.groups
    }

    pub(crate) fn reset_group_failures(&mut self) {
        self.groups = 0;
    }
}

/// The recent worker losses of each host, which decide whether it is quarantined.
#[derive(Debug)]
pub(crate) struct Hosts {
    rule: Option<Quarantine>,
    /// The times at which each host lost a worker, oldest first.
    losses: BTreeMap<String, Vec<Now>>,
}

impl Hosts {
    pub(crate) fn new(rule: Option<Quarantine>) -> Self {
        Self {
            rule,
            losses: BTreeMap::new(),
        }
    }

    /// Records the loss of a worker that `joined` from `host`. Returns the quarantine rule if this loss
    /// triggers it.
    pub(crate) fn lose(&mut self, host: &str, joined: Now, now: Now) -> Option<Quarantine> {
        let rule = self.rule?;
        let before = self.quarantine_of(host, now).is_some();
        let losses = self.losses.entry(host.to_owned()).or_default();
        losses.retain(|at| now.saturating_sub(*at) < rule.within);
        let together = |last: &Now| joined < *last && now.saturating_sub(*last) < ONE_LOSS;
        if !losses.last().is_some_and(together) {
            losses.push(now);
        }
        self.quarantine_of(host, now).filter(|_| !before)
    }

    /// Returns the quarantine rule if `host` is currently quarantined.
    pub(crate) fn quarantine_of(&self, host: &str, now: Now) -> Option<Quarantine> {
        let rule = self.rule?;
        let recent = |at: &&Now| now.saturating_sub(**at) < rule.within;
        let losses = self.losses.get(host)?.iter().filter(recent).count();
        (losses >= rule.losses as usize).then_some(rule)
    }
}

/// A period without a working process group, from the loss of one group until the next has formed.
#[derive(Debug)]
pub(crate) struct Outage {
    since: Now,
    cause: OutageCause,
    /// The error that broke the group, if no member was lost.
    broken: Option<Loss>,
    /// The most advanced position that any rank had reported before the outage.
    reported: Position,
}

impl Outage {
    pub(crate) fn new(since: Now, cause: OutageCause, reported: Position) -> Self {
        Self {
            since,
            cause,
            broken: None,
            reported,
        }
    }

    /// Adds a further failure to this outage, which keeps the greatest of the causes.
    pub(crate) fn add(&mut self, cause: OutageCause) {
        self.cause = self.cause.max(cause);
    }

    /// Records the first error that broke the group while all its members were alive.
    pub(crate) fn broke_by(&mut self, loss: Loss) {
        self.broken.get_or_insert(loss);
    }

    /// Ends the outage, and returns its report. Training continues from `position`, with `steps` steps per
    /// epoch.
    pub(crate) fn end(
        self,
        now: Now,
        (generation, world_size): (u64, usize),
        position: Position,
        steps: u32,
    ) -> Fact {
        Fact::Recovered {
            cause: self.cause,
            broken: (self.broken).filter(|_| self.cause == OutageCause::GroupBroke),
            generation,
            position,
            world_size,
            seconds: now.saturating_sub(self.since).as_secs_f64(),
            steps_lost: steps_between(position, self.reported, steps),
        }
    }
}

/// Returns the number of steps between two positions, or 0 if `to` is not after `from`.
fn steps_between(from: Position, to: Position, steps: u32) -> u32 {
    if to <= from {
        return 0;
    }
    ((to.epoch - from.epoch) * steps + to.completed).saturating_sub(from.completed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn workers_that_a_host_loses_together_are_one_loss() {
        let at = Duration::from_secs;
        let (losses, within) = (2, at(600));
        for (joined, lost, quarantined) in [(1, 11, false), (11, 12, true), (1, 20, true)] {
            let mut hosts = Hosts::new(Some(Quarantine { losses, within }));
            for _ in 0..8 {
                assert!(hosts.lose("a", at(1), at(10)).is_none());
            }
            assert_eq!(hosts.lose("a", at(joined), at(lost)).is_some(), quarantined);
        }
    }

    #[test]
    fn steps_are_counted_across_epochs() {
        let at = |epoch, completed| Position { epoch, completed };
        assert_eq!(steps_between(at(1, 50), at(2, 3), 100), 53);
        assert_eq!(steps_between(at(1, 3), at(2, 50), 100), 147);
        assert_eq!(steps_between(at(1, 3), at(1, 50), 100), 47);
        assert_eq!(steps_between(at(2, 0), at(1, 50), 100), 0);
    }
}
