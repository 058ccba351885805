//! Why the run waits, refuses a worker, ends, or fails.

use std::time::Duration;

use super::{Difference, LossCause, MemberInfo, RunError, WorkerId};
use crate::run::DivisionSetting;
use crate::words::{count, few};

/// What a run without a process group waits for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WaitReason {
    /// So many more workers, at least 1.
    Workers { missing: usize },
    /// So many workers of a resumed run, at least 1; those that came have other files.
    SameFiles { missing: usize },
    /// A survivor that has not left the aborted generation yet.
    Abort { member: MemberInfo },
    /// A draining member whose state no other member has.
    Drain { member: MemberInfo },
}

/// Why a worker cannot be a member.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RefusalReason {
    #[error("the run is ending")]
    RunEnding,
    /// The run has as many workers as it may have.
    #[error("the run already has {}, the maximum", count(*.limit, "worker"))]
    RunFull { limit: usize },
    /// Its host has lost too many workers.
    #[error(
        "its host lost {} within {} s (--quarantine): check its memory, its GPU and its network",
        count(*.losses as usize, "worker"),
        .within.as_secs()
    )]
    HostQuarantined {
        losses: u32,
        /// In so long a time.
        within: Duration,
    },
    #[error("local rank {local_rank} is taken by {holder}")]
    LocalRankTaken { local_rank: u32, holder: WorkerId },
    /// The launcher did not start this process under that local rank.
    #[error("the launcher did not start process {pid} as local rank {local_rank}")]
    NotLaunched { local_rank: u32, pid: u32 },
    /// Its data is not the run's, or cannot be decoded.
    #[error(transparent)]
    Data(#[from] DataError),
    /// Its device does not fit the run's.
    #[error(transparent)]
    Environment(#[from] EnvironmentError),
}

/// What is wrong with the data. Paths are relative to the folder of classes.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DataError {
    /// Two data folders differ.
    #[error("{}", different(.known, .other, .difference))]
    Mismatch {
        known: DataFolder,
        other: DataFolder,
        /// How the second differs from the first.
        difference: Box<Difference>,
    },
    /// Two workers have files of one path and size with different contents.
    #[error(
        "workers have different data: compared with what another one read, {host} has {difference}; \
         give all hosts the same files"
    )]
    Unequal {
        /// The host of the worker that read them later.
        host: String,
        difference: Box<Difference>,
    },
    /// A file of the resumed run's split is gone.
    #[error("{path}, which is part of the run's split, is missing")]
    Missing { path: String },
    /// A file that the run trains or validates on does not decode.
    #[error("{path}: {error}")]
    Undecodable { path: String, error: String },
    /// Files do not decode, and `--strict-data` is on.
    #[error(
        "{path}: {error} (--strict-data is on; {} cannot be decoded)",
        count(*.files, "file")
    )]
    Strict {
        /// The first of them.
        path: String,
        error: String,
        files: usize,
    },
    /// Too few images decode to make a training and a validation set.
    #[error(
        "{} can be decoded, but at least {required} are required: one of each class to train on, \
         and more to validate; add images",
        count(*.usable, "image")
    )]
    TooFewImages { usable: usize, required: usize },
    #[error(
        "{} no image to train on: {}; add images, leave the class out, or raise \
         --limit-per-class",
        match .classes.len() {
            1 => "1 class has".to_owned(),
            more => format!("{more} classes have"),
        },
        few(.classes)
    )]
    Untrainable { classes: Vec<Untrained> },
    /// The data says what it is divided into, and so does a setting.
    #[error(
        "--{} contradicts the data, which is divided already ({}{}): leave it out",
        .setting.name(),
        match .validation {
            0 => String::new(),
            files => format!("{} to validate on", count(*files, "file")),
        },
        match (.validation, .test) {
            (_, 0) => String::new(),
            (0, files) => format!("{} for the test", count(*files, "file")),
            (_, files) => format!(", {} for the test", count(*files, "file")),
        }
    )]
    AlreadyDivided {
        setting: DivisionSetting,
        validation: usize,
        test: usize,
    },
    /// No file of a part that the data names can be decoded.
    #[error("no image of the {part} part can be decoded; bad-files.jsonl lists them")]
    EmptyPart {
        /// Its name.
        part: &'static str,
    },
    /// As a worker reported it.
    #[error("{0}")]
    Reported(String),
}

/// A class with nothing to train on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Untrained {
    /// Its name.
    pub class: String,
    /// Its files that do not decode.
    pub bad: usize,
}

/// A data folder, as a message names it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DataFolder {
    /// The host that has it; `None` for what the run directory remembers.
    pub host: Option<String>,
    /// Its SHA-256 over paths and sizes.
    pub fingerprint: String,
}

fn different(known: &DataFolder, other: &DataFolder, difference: &Difference) -> String {
    match (&known.host, &other.host) {
        (None, Some(host)) => format!(
            "the data on {host} are not those that the run was started with: {difference}; put them \
             back, or start a new run"
        ),
        _ => format!(
            "workers have different data: {known}, {other}; compared with the former: {difference}"
        ),
    }
}

/// What is wrong with a machine.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum EnvironmentError {
    #[error(
        "a worker on {gpu} uses a GPU, but one on {cpu} uses the CPU; set --device cpu, or use \
         GPUs on every host"
    )]
    MixedDevices { gpu: String, cpu: String },
    #[error(
        "a worker on {host} uses GPU {gpu_uuid}, which another on {holder} uses; start each with \
         a GPU of its own: worker --gpu N"
    )]
    SharedGpu {
        /// The host of the worker that came later.
        host: String,
        /// The host of the worker that came first.
        holder: String,
        /// As the driver names it.
        gpu_uuid: String,
    },
    /// The first local workers cannot be started: the launcher's error.
    #[error("{0}")]
    LaunchFailed(String),
    /// As a worker reported it.
    #[error("{0}")]
    Reported(String),
}

/// Why a worker has to end its session.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
pub enum ShutdownReason {
    #[error(transparent)]
    Refused(RefusalReason),
    #[error(transparent)]
    Removed(LossCause),
    #[error("{}", .0.label())]
    Ended(StopReason),
    #[error(transparent)]
    Failed(RunError),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StopReason {
    /// The validation loss did not improve for `patience` epochs.
    Patience,
    /// All epochs of the schedule are done.
    MaxEpochs,
    /// Another epoch would take more than the time of the run.
    MaxTime,
    /// The loss became infinite or not a number.
    NonFiniteLoss,
    /// SIGINT or SIGTERM.
    Interrupted,
    /// `--model auto` has chosen. The run goes on with the winner, so this is never recorded as its end.
    ModelSelected,
}

impl StopReason {
    /// The reasons with which a run can end.
    pub const ALL: [Self; 5] = [
        Self::Patience,
        Self::MaxEpochs,
        Self::MaxTime,
        Self::NonFiniteLoss,
        Self::Interrupted,
    ];

    /// The one with this [`StopReason::label`].
    pub fn named(label: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|reason| reason.label() == label)
    }

    /// Whether the run did all that it was meant to do.
    pub const fn is_complete(self) -> bool {
        matches!(self, Self::Patience | Self::MaxEpochs | Self::MaxTime)
    }

    /// The name in metrics, files and the journal.
    pub const fn label(self) -> &'static str {
        match self {
            Self::Patience => "patience",
            Self::MaxEpochs => "max_epochs",
            Self::MaxTime => "max_time",
            Self::NonFiniteLoss => "non_finite_loss",
            Self::Interrupted => "interrupted",
            Self::ModelSelected => "model_selected",
        }
    }
}
