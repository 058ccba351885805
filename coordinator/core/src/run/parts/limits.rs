//! Adaptive timeouts for every kind of work that the run waits for: ten times the work's mean duration, with
//! a fixed minimum. All such timeouts are defined here.

use std::ops::RangeInclusive;

use crate::event::{AllLimits, Now, Work};

/// The seconds of work granted ahead of the slowest rank: enough that no rank waits for the coordinator, and
/// little enough that a stop takes effect soon.
const GRANT_AHEAD_SECONDS: f64 = 0.5;
const GRANT_AHEAD_STEPS: RangeInclusive<u32> = 2..=64;
/// A timeout as a multiple of the mean duration. It is generous because step times vary.
const TIMEOUT_FACTOR: f64 = 10.0;
/// The weight of the latest duration in the exponential moving average.
const EMA_WEIGHT: f64 = 0.1;
/// The minimum timeout, as a multiple of the stall timeout, for work that reports no progress.
const UNREPORTED: u32 = 10;
/// The minimum timeout for a surviving member to leave an aborted generation.
const ABORT_TIMEOUT: Now = Now::from_secs(15);

/// The workers' timeouts, and the measured durations from which they are derived.
#[derive(Debug)]
pub struct Limits {
    stall_timeout: Now,
    grace: Now,
    /// The moving average of each kind of work's duration in seconds, or 0 before the first measurement.
    means: [f64; Work::ALL.len()],
    /// The workers' estimate of the step time, used until a step has been measured.
    first_step: Now,
    /// The timeouts that were last reported to the observers.
    reported: Option<AllLimits>,
}

impl Limits {
    pub fn new(stall_timeout: Now, grace: Now) -> Self {
        Self {
            stall_timeout,
            grace,
            means: [0.0; Work::ALL.len()],
            first_step: Now::ZERO,
            reported: None,
        }
    }

    /// Records a worker's estimate of its first step's duration, capped at the minimum timeout for work that
    /// reports no progress.
    pub(crate) fn expect_step(&mut self, step: Now) {
        let most = self.stall_timeout * UNREPORTED;
        self.first_step = self.first_step.max(step.min(most));
    }

    pub(crate) fn observe(&mut self, work: Work, seconds: f64) {
        // The value comes from a worker, so it may be invalid.
        if !seconds.is_finite() || seconds < 0.0 {
            return;
        }
        let mean = &mut self.means[work as usize];
        *mean = match *mean {
            0.0 => seconds,
            known => (1.0 - EMA_WEIGHT) * known + EMA_WEIGHT * seconds,
        };
    }

    /// Returns ten times the mean duration of `work`. Before any measurement, returns the workers' estimate
    /// for a step or an abort, and 0 for other work.
    fn by_measure(&self, work: Work) -> Now {
        let measured = match work {
            Work::Abort => Work::Step,
            other => other,
        };
        match self.means[measured as usize] {
            0.0 if measured == Work::Step => self.first_step,
            mean => Now::try_from_secs_f64(TIMEOUT_FACTOR * mean).unwrap_or(Now::MAX),
        }
    }

    pub fn of(&self, work: Work) -> Now {
        let least = match work {
            Work::Start | Work::Upload => self.stall_timeout * UNREPORTED,
            // A pause that neither the keepalive nor the stall timeout would end must not end here.
            Work::Abort => ABORT_TIMEOUT.max(self.grace.min(self.stall_timeout)),
            Work::Decoding | Work::Rendezvous | Work::Step | Work::Validation => self.stall_timeout,
        };
        least.max(self.by_measure(work))
    }

    /// Returns the timeout for the first step of a group of GPUs, in which cuDNN benchmarks its algorithms.
    pub(crate) fn of_first_gpu_step(&self) -> Now {
        self.stall_timeout * protocol::FIRST_GPU_STEP_FACTOR
    }

    pub fn all(&self) -> AllLimits {
        Work::ALL.map(|work| (work, self.of(work)))
    }

    /// Returns all timeouts on the first call, and whenever one has halved or doubled since they were last
    /// returned.
    pub(crate) fn take_changed(&mut self) -> Option<AllLimits> {
        let all = self.all();
        let near = |((_, now), (_, before)): (&(Work, Now), &(Work, Now))| {
            *now < *before * 2 && *before < *now * 2
        };
        let known = |reported: &AllLimits| all.iter().zip(reported).all(near);
        let news = !self.reported.as_ref().is_some_and(known);
        news.then(|| *self.reported.insert(all))
    }

    /// Returns the number of steps to grant ahead of the slowest rank.
    pub(crate) fn steps_ahead(&self) -> u32 {
        let steps = match self.means[Work::Step as usize] {
            0.0 => 0,
            step => (GRANT_AHEAD_SECONDS / step).ceil() as u32,
        };
        steps.clamp(*GRANT_AHEAD_STEPS.start(), *GRANT_AHEAD_STEPS.end())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_limit_grows_with_what_was_measured_and_only_then() {
        let mut limits = Limits::new(Now::from_secs(60), Now::ZERO);
        let seconds = |limits: &Limits| limits.all().map(|(_, limit)| limit.as_secs());
        let at_first = [600, 60, 60, 60, 60, 15, 600];
        assert_eq!(seconds(&limits), at_first);
        for invalid in [f64::NAN, f64::INFINITY, -1.0] {
            limits.observe(Work::Step, invalid);
        }
        for work in Work::ALL {
            limits.observe(work, 1.0);
        }
        assert_eq!(seconds(&limits), at_first);
        assert!(limits.take_changed().is_some() && limits.take_changed().is_none());
        limits.observe(Work::Step, 71.0);
        assert_eq!(seconds(&limits), [600, 60, 60, 80, 60, 80, 600]);
        assert!(limits.take_changed().is_some() && limits.take_changed().is_none());
    }

    #[test]
    fn the_first_step_may_take_what_a_slow_machine_needs() {
        let mut limits = Limits::new(Now::from_secs(60), Now::ZERO);
        let step = |limits: &mut Limits, expected| {
            limits.expect_step(Now::from_secs(expected));
            limits.of(Work::Step).as_secs()
        };
        assert_eq!(
            [2, 90, 70].map(|seconds| step(&mut limits, seconds)),
            [60, 90, 90]
        );
        assert_eq!(limits.steps_ahead(), 2);
        limits.observe(Work::Step, 1.0);
        assert_eq!(limits.of(Work::Step).as_secs(), 60);
        let mut limits = Limits::new(Now::from_secs(60), Now::ZERO);
        assert_eq!(step(&mut limits, u64::MAX), 600);
    }

    #[test]
    fn work_for_half_a_second_is_granted_ahead() {
        let ahead = |seconds| {
            let mut limits = Limits::new(Now::ZERO, Now::ZERO);
            limits.observe(Work::Step, seconds);
            limits.steps_ahead()
        };
        assert_eq!([0.0, 0.001, 0.1, 9.0].map(ahead), [2, 64, 5, 2]);
    }
}
