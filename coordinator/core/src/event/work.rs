//! The kinds of work that a run waits for.

use std::time::Duration;

use protocol::Activity;

/// A kind of work that the run waits for, each with its own timeout.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Work {
    /// The worker starts, joins the run, and lists its files.
    Start,
    /// The worker decodes images. The timeout applies between two progress reports.
    Decoding,
    /// The worker joins a process group, and receives the training state.
    Rendezvous,
    Step,
    /// The worker evaluates one chunk of the validation or test set.
    Validation,
    /// The worker finishes its step, and leaves an aborted generation.
    Abort,
    Upload,
}

impl Work {
    /// All kinds of work, in the order in which they occur in a run.
    pub const ALL: [Self; 7] = [
        Self::Start,
        Self::Decoding,
        Self::Rendezvous,
        Self::Step,
        Self::Validation,
        Self::Abort,
        Self::Upload,
    ];

    /// Returns the kind of work whose timeout applies to `activity`.
    pub(crate) fn of(activity: Activity) -> Self {
        match activity {
            Activity::Starting => Self::Start,
            Activity::Preparing => Self::Decoding,
            Activity::Forming => Self::Rendezvous,
            Activity::Validation => Self::Validation,
            Activity::Uploading => Self::Upload,
            Activity::Idle
            | Activity::DataWait
            | Activity::Forward
            | Activity::Backward
            | Activity::Optimizer => Self::Step,
        }
    }
}

/// The timeout of each kind of work.
pub type AllLimits = [(Work, Duration); Work::ALL.len()];
