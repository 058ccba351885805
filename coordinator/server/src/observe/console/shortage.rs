//! Decides when to remind the user that a job waits for workers which the coordinator does not start.

use std::time::Instant;

use coordinator_core::event::WaitReason;
use coordinator_core::study::RETURN_TIME;

#[derive(Debug)]
pub(super) struct Shortage {
    /// The number of workers with which the job starts.
    expected: usize,
    /// How to start a worker, worded to follow their number.
    hint: String,
    missing: usize,
    /// The time since which so many are missing, unless the user has been told.
    untold_since: Option<Instant>,
}

impl Shortage {
    /// Creates the state of a phase that no worker has joined yet. `is_told` says whether the user has just been asked
    /// for all of them.
    pub(super) fn new(expected: usize, hint: String, is_told: bool, now: Instant) -> Self {
        Self {
            expected,
            hint,
            missing: expected,
            untold_since: (!is_told).then_some(now),
        }
    }

    /// Records that a job which is not training has `joined` workers, or with `None` that it trains. Returns what it
    /// waits for and how to supply that, once for each shortage that lasts longer than a worker takes to reconnect.
    pub(super) fn observe(
        &mut self,
        joined: Option<usize>,
        now: Instant,
    ) -> Option<(WaitReason, &str)> {
        let missing = joined.map_or(0, |joined| self.expected.saturating_sub(joined));
        if missing != self.missing {
            self.missing = missing;
            self.untold_since = (missing > 0).then_some(now);
        }
        self.untold_since
            .take_if(|since| now >= *since + RETURN_TIME)?;
        Some((WaitReason::Workers { missing }, &self.hint))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    /// Returns the numbers of missing workers that are reported, for observations that are three seconds apart.
    fn reported(is_told: bool, observations: &[Option<usize>]) -> Vec<String> {
        let mut now = Instant::now();
        let mut shortage = Shortage::new(2, String::new(), is_told, now);
        let observe = |joined: &Option<usize>| {
            now += Duration::from_secs(3);
            let (reason, _) = shortage.observe(*joined, now)?;
            Some(reason.to_string())
        };
        observations.iter().filter_map(observe).collect()
    }

    #[test]
    fn each_lasting_shortage_is_reported_once() {
        let observations = [[None; 5], [Some(1); 5], [Some(0); 5]].concat();
        assert_eq!(
            reported(true, &observations),
            ["1 more worker", "2 more workers"]
        );
    }

    #[test]
    fn workers_that_vanish_between_two_phases_are_reported_but_not_those_that_return() {
        assert_eq!(reported(false, &[Some(0); 5]), ["2 more workers"]);
        assert_eq!(reported(true, &[Some(0); 5]), [""; 0]);
        let returning = [Some(0), Some(1), Some(2), Some(2), Some(2), None];
        assert_eq!(reported(false, &returning), [""; 0]);
    }
}
