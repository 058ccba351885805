//! The clock for the run's timeouts, which counts only the time during which this process was running. While
//! it is stopped by SIGSTOP or its machine is suspended, it receives no reports, and workers must not time
//! out for that.

use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

/// The shortest gap between two readings that counts as a suspension. The clock is normally read several
/// times a second.
const STOPPED: Duration = Duration::from_secs(1);

/// Returns the time since boot. Unlike `Instant`, it includes the time during which the machine was
/// suspended.
pub(super) fn boot_time() -> Duration {
    // The conversion cannot fail, because neither the seconds nor the nanoseconds are negative.
    clock_gettime(ClockId::Boottime)
        .try_into()
        .unwrap_or_default()
}

#[derive(Debug)]
pub(super) struct Clock {
    read: Duration,
    awake: Duration,
}

impl Clock {
    pub(super) fn start(at: Duration) -> Self {
        Self {
            read: at,
            awake: Duration::ZERO,
        }
    }

    /// Advances the clock to the boot time `at`. Returns the length of the gap if the process was suspended.
    pub(super) fn advance(&mut self, at: Duration) -> Option<Duration> {
        let passed = at.saturating_sub(self.read);
        self.read = at;
        if passed >= STOPPED {
            return Some(passed);
        }
        self.awake += passed;
        None
    }

    /// Returns the time since the clock started, excluding suspensions.
    pub(super) fn now(&self) -> Duration {
        self.awake
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_in_which_the_process_was_stopped_does_not_count() {
        let start = boot_time();
        let mut clock = Clock::start(start);
        let at = |millis| start + Duration::from_millis(millis);
        assert_eq!(clock.advance(at(200)), None);
        assert_eq!(clock.advance(at(60_200)), Some(Duration::from_secs(60)));
        assert_eq!(clock.advance(at(60_400)), None);
        assert_eq!(clock.now(), Duration::from_millis(400));
    }
}
