//! Text formatting for the types of this module, as shown in the log, the journal, the live page and messages to
//! workers. Errors and reasons define their text on their variants. No code parses these texts.

use std::fmt::{self, Display, Formatter};

use super::{
    Activity, DataFolder, MemberInfo, ProcessStatus, Span, StallReport, Untrained, Work, WorkerId,
};
use crate::words::list;

/// The number of hexadecimal digits shown of a fingerprint.
const SHORT_FINGERPRINT: usize = 16;

impl Display for Untrained {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.write_str(&self.class)?;
        match self.bad {
            0 => Ok(()),
            bad => write!(f, " ({bad} cannot be decoded)"),
        }
    }
}

/// Steps count from 0 and the end is exclusive, so `0 to 3` means the first three steps.
impl Display for Span {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let (first, end) = (self.first, self.end);
        write!(f, "{first} to {end} by generation {}", self.generation)
    }
}

impl Display for WorkerId {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        write!(f, "worker {}", self.0)
    }
}

impl Display for MemberInfo {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self.rank {
            Some(rank) => write!(f, "rank {rank} on {}", self.host),
            None => write!(f, "{} on {}", self.worker, self.host),
        }
    }
}

impl Display for Work {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Start => "start",
            Self::Decoding => "decoding",
            Self::Rendezvous => "rendezvous",
            Self::Step => "step",
            Self::Validation => "validation",
            Self::Abort => "abort",
            Self::Upload => "upload",
        })
    }
}

/// Formats the status as a phrase that follows a process's name: `was killed by SIGKILL …`.
impl Display for ProcessStatus {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Code(0) => f.write_str("exited without an error"),
            Self::Code(code) => write!(f, "exited with code {code}"),
            Self::Signal(2) => f.write_str("was ended by SIGINT"),
            Self::Signal(6) => f.write_str("was killed by SIGABRT (native code called abort)"),
            Self::Signal(7) => {
                f.write_str("was killed by SIGBUS (often because /dev/shm or the disk is full)")
            }
            Self::Signal(9) => {
                f.write_str("was killed by SIGKILL (often by the kernel, for lack of memory)")
            }
            Self::Signal(11) => f.write_str("was killed by SIGSEGV (a defect in native code)"),
            Self::Signal(15) => f.write_str("was ended by SIGTERM"),
            Self::Signal(number) => write!(f, "was killed by signal {number}"),
            Self::Unknown => f.write_str("ended with an unknown status"),
        }
    }
}

impl Display for StallReport {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let (member, activity) = (&self.member, self.activity);
        match member.rank {
            Some(_) => write!(f, "{member} has been in {activity} at step {}", self.step)?,
            None => write!(f, "{member}, which has no rank yet, has been in {activity}")?,
        }
        write!(f, " for {:.1} s", self.seconds)?;
        let (Some(_), Some(waiting)) = (member.rank, &self.waiting) else {
            return Ok(());
        };
        let plural = if waiting.ranks.len() == 1 { "" } else { "s" };
        write!(f, "; rank{plural} {} in ", list(&waiting.ranks))?;
        match waiting.activity {
            Activity::Backward => f.write_str("all-reduce"),
            activity => activity.fmt(f),
        }
    }
}

impl Display for DataFolder {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let fingerprint = &self.fingerprint;
        let short = fingerprint.get(..SHORT_FINGERPRINT).unwrap_or(fingerprint);
        match &self.host {
            Some(host) => write!(f, "{short} on {host}"),
            None => write!(f, "{short} in the run directory"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::event::{DataError, Difference, Location, Loss, LossCause, RunError};
    use crate::fixtures::{at, rank};

    #[test]
    fn a_stalled_worker_may_have_no_rank() {
        let report = StallReport {
            member: MemberInfo {
                rank: None,
                ..rank(3)
            },
            activity: Activity::DataWait,
            step: 412,
            seconds: 7.2,
            waiting: None,
        };
        assert_eq!(
            report.to_string(),
            "worker 3 on host-3, which has no rank yet, has been in data wait for 7.2 s"
        );
    }

    #[test]
    fn too_few_workers_are_counted_and_the_last_loss_is_named() {
        let error = |last: Option<Loss>| RunError::TooFewWorkers {
            ready: 0,
            required: 2,
            last: last.map(Box::new),
        };
        let text = "0 of 2 required workers left; no replacement pending";
        assert_eq!(error(None).to_string(), text);
        let killed = Loss::Member {
            member: rank(1),
            location: Location::Training(at(3, 14)),
            cause: LossCause::ProcessExited(ProcessStatus::Signal(9)),
        };
        assert_eq!(
            error(Some(killed)).to_string(),
            format!(
                "{text}; last failure: rank 1 on host-1 after step 14 of epoch 3: its process was \
                 killed by SIGKILL (often by the kernel, for lack of memory)"
            )
        );
    }

    #[test]
    fn different_data_is_reported_with_both_fingerprints_and_a_path() {
        let folder = |digit: &str| DataFolder {
            host: Some(format!("host-{digit}")),
            fingerprint: digit.repeat(64),
        };
        let error = DataError::Mismatch {
            known: folder("a"),
            other: folder("b"),
            difference: Box::new(Difference::between(&[], &[("cat/1.jpg".to_owned(), 1)])),
        };
        assert_eq!(
            error.to_string(),
            "workers have different data: aaaaaaaaaaaaaaaa on host-a, bbbbbbbbbbbbbbbb on host-b; \
             compared with the first: 1 added (cat/1.jpg)"
        );
    }
}
