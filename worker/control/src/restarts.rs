//! The restart policy of `worker --nproc-per-node`: what the exit of one worker process means for that worker,
//! for the other workers of the machine, and for the launcher's exit code.

use std::time::Duration;

/// The number of consecutive restarts of one worker, after which the launcher continues without it.
pub const MAX_RESTARTS: u32 = 5;
/// The delay before the first restart. It doubles with each consecutive one.
const FIRST_DELAY: Duration = Duration::from_secs(1);
/// A process that has run for this long resets the count of consecutive restarts.
const STABLE: Duration = Duration::from_secs(300);

/// The reason why a worker process has exited.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ending {
    /// The run is complete, or its coordinator was stopped.
    RunEnded,
    /// The run has failed, or another run has taken its place.
    RunFailed,
    /// The worker was asked to leave, by a signal or by the preemption file.
    Left,
    /// The coordinator refused the worker for a reason that a restart does not change, such as its data.
    Refused,
    /// A flag is wrong.
    Usage,
    /// The coordinator could not be reached before the timeout.
    Unreachable,
    /// The worker lost the coordinator for longer than it keeps its state.
    Disconnected,
    /// The process was killed, or failed in a way that a new process may not.
    Crashed,
}

impl Ending {
    const ALL: [Self; 8] = [
        Self::RunEnded,
        Self::RunFailed,
        Self::Left,
        Self::Refused,
        Self::Usage,
        Self::Unreachable,
        Self::Disconnected,
        Self::Crashed,
    ];

    /// Returns the exit code that `worker --help` lists.
    pub fn code(self) -> i32 {
        match self {
            Self::RunEnded | Self::Left => 0,
            Self::RunFailed | Self::Refused | Self::Crashed => 1,
            Self::Usage => 2,
            Self::Unreachable | Self::Disconnected => 12,
        }
    }

    /// Returns the exit code of a process that a launcher has started, which is different for each ending.
    pub fn code_for_launcher(self) -> i32 {
        match self {
            Self::Left => 20,
            Self::Refused => 21,
            Self::RunFailed => 22,
            Self::Disconnected => 23,
            other => other.code(),
        }
    }

    /// Inverts [`Self::code_for_launcher`]. A process that a signal has killed has no `code`.
    pub fn of(code: Option<i32>) -> Self {
        let matches = |ending: &Self| Some(ending.code_for_launcher()) == code;
        Self::ALL.into_iter().find(matches).unwrap_or(Self::Crashed)
    }
}

/// What the launcher does after the exit of a worker process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Decision {
    /// Start the worker again after this delay.
    Restart(Duration),
    /// Continue with the other workers.
    Continue,
    /// Stop the other workers, if there are any, and exit with this code.
    Exit(i32),
}

/// The restart counts of a launcher's workers.
#[derive(Debug)]
pub struct Restarts {
    /// The number of consecutive restarts by local rank, or `None` for a worker that is not started again.
    consecutive: Vec<Option<u32>>,
    /// The exit code of the first failure that was not followed by a restart.
    failure: Option<i32>,
}

impl Restarts {
    pub fn new(workers: usize) -> Self {
        Self {
            consecutive: vec![Some(0); workers],
            failure: None,
        }
    }

    /// Handles the exit of the process of `local_rank`, which ran for `lifetime`.
    pub fn exited(&mut self, local_rank: usize, ending: Ending, lifetime: Duration) -> Decision {
        let count = self.consecutive[local_rank].take();
        let count = count.map(|count| if lifetime >= STABLE { 0 } else { count });
        match (ending, count) {
            (Ending::RunEnded | Ending::RunFailed, _) => return Decision::Exit(ending.code()),
            (Ending::Crashed | Ending::Disconnected, Some(count @ ..MAX_RESTARTS)) => {
                self.consecutive[local_rank] = Some(count + 1);
                return Decision::Restart(FIRST_DELAY * (1 << count));
            }
            (Ending::Left, _) => {}
            _ => self.failure = self.failure.or(Some(ending.code())),
        }
        if self.consecutive.iter().any(Option::is_some) {
            Decision::Continue
        } else {
            Decision::Exit(self.failure.unwrap_or(0))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Decision::{Continue, Exit, Restart};
    use super::*;

    const BRIEFLY: Duration = Duration::from_secs(3);

    #[test]
    fn a_launcher_reads_each_ending_from_the_exit_code() {
        for ending in Ending::ALL {
            assert_eq!(Ending::of(Some(ending.code_for_launcher())), ending);
        }
        assert_eq!([None, Some(101)].map(Ending::of), [Ending::Crashed; 2]);
    }

    #[test]
    fn restarts_back_off_and_are_bounded_for_each_worker() {
        let mut restarts = Restarts::new(2);
        for (local_rank, ending, last) in [
            (1, Ending::Crashed, Continue),
            (0, Ending::Disconnected, Exit(1)),
        ] {
            let mut crash = || restarts.exited(local_rank, ending, BRIEFLY);
            for seconds in [1, 2, 4, 8, 16] {
                assert_eq!(crash(), Restart(Duration::from_secs(seconds)));
            }
            assert_eq!(crash(), last);
        }
    }

    #[test]
    fn a_stable_process_resets_the_count() {
        let mut restarts = Restarts::new(1);
        for _ in 0..MAX_RESTARTS {
            restarts.exited(0, Ending::Crashed, BRIEFLY);
        }
        let decision = restarts.exited(0, Ending::Crashed, STABLE);
        assert_eq!(decision, Restart(FIRST_DELAY));
    }

    #[test]
    fn other_endings_are_final_and_the_first_failure_is_the_exit_code() {
        use Ending::{Left, Refused, Unreachable, Usage};
        for (first, second, code) in [
            (Left, Left, 0),
            (Left, Unreachable, 12),
            (Refused, Unreachable, 1),
            (Usage, Left, 2),
        ] {
            let mut restarts = Restarts::new(2);
            assert_eq!(restarts.exited(0, first, BRIEFLY), Continue);
            assert_eq!(restarts.exited(1, second, BRIEFLY), Exit(code));
        }
    }

    #[test]
    fn the_end_of_the_run_ends_all_workers_whatever_happened_before() {
        for (ending, code) in [(Ending::RunEnded, 0), (Ending::RunFailed, 1)] {
            let mut restarts = Restarts::new(3);
            restarts.exited(0, Ending::Crashed, BRIEFLY);
            restarts.exited(1, Ending::Unreachable, BRIEFLY);
            assert_eq!(restarts.exited(2, ending, BRIEFLY), Exit(code));
        }
    }
}
