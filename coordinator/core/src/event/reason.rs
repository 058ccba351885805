//! The reasons why a run waits, refuses a worker, stops or fails.

use std::time::Duration;

use super::{Difference, LossCause, MemberInfo, NcclFeature, RunError, WorkerId};
use crate::split::DivisionSetting;
use crate::words::{count, few};

/// The reason why a run that has no process group is waiting. Its text follows "waiting for".
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum WaitReason {
    /// The run needs `missing` more workers, at least 1.
    #[error("{}", count(*.missing, "more worker"))]
    Workers { missing: usize },
    /// A resumed run needs `missing` workers, at least 1, because those that joined have different files.
    #[error("{} with the files that the run was started with", count(*.missing, "worker"))]
    SameFiles { missing: usize },
    /// Some members have yet to say whether they reach each other.
    #[error("the workers to check their links")]
    Links,
    /// A surviving member has not left the aborted generation yet.
    #[error("{member} to leave the former process group")]
    Abort { member: MemberInfo },
    /// A draining member must first upload a state that no other member holds.
    #[error("{member} to upload the state that it retains")]
    Drain { member: MemberInfo },
}

/// The reason why a worker is not admitted to the run.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RefusalReason {
    /// The run already has the maximum number of workers.
    #[error("the run already has {}, the maximum", count(*.limit, "worker"))]
    RunFull { limit: usize },
    /// The worker's host is quarantined because it has lost too many workers.
    #[error(
        "its host lost {} within {} s (--quarantine): check its memory, its GPU and its network",
        count(*.losses as usize, "worker"),
        .within.as_secs()
    )]
    HostQuarantined {
        losses: u32,
        /// The time window in which the losses occurred.
        within: Duration,
    },
    #[error(
        "every process group with it broke before its first step, although other workers have trained; check its log, \
         and its network, including the MTU"
    )]
    BreaksGroups,
    #[error("local rank {local_rank} is taken by {holder}")]
    LocalRankTaken { local_rank: u32, holder: WorkerId },
    /// The worker claims a local rank, but the launcher did not start its process.
    #[error("the launcher did not start process {pid} as local rank {local_rank}")]
    NotLaunched { local_rank: u32, pid: u32 },
    /// The worker's data differs from the run's data, or cannot be decoded.
    #[error(transparent)]
    Data(#[from] DataError),
    /// The worker's device is incompatible with the devices of the other workers.
    #[error(transparent)]
    Environment(#[from] EnvironmentError),
}

/// An error in the data set. Paths are relative to the data directory.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DataError {
    /// A worker's data set differs from that of another worker, or from that of the resumed run.
    #[error("{}", different(.known, .other, .difference))]
    Mismatch {
        known: DataFolder,
        other: DataFolder,
        /// The differences of `other` from `known`.
        difference: Box<Difference>,
    },
    /// A worker's copy differs from the one that the coordinator has at `--data`.
    #[error(
        "the data on {host} differs from the coordinator's: {difference}; copy the coordinator's data to \
         that host, or start its workers with --data coordinator"
    )]
    Stale {
        host: String,
        difference: Box<Difference>,
    },
    /// Files are no longer what they were when the same host listed or read them.
    #[error(
        "the data on {host} has changed during the run: {difference}; restore the files, and resume the run"
    )]
    Changed {
        host: String,
        difference: Box<Difference>,
    },
    /// Two workers have files with the same path and size, but different contents.
    #[error(
        "workers have different data: compared with another worker, {host} has {difference}; \
         give all hosts the same files"
    )]
    Unequal {
        /// The host of the worker that read the files second.
        host: String,
        difference: Box<Difference>,
    },
    /// A file in the resumed run's split no longer exists.
    #[error("{path}, which is part of the run's split, is missing")]
    Missing { path: String },
    /// A worker cannot decode a file that is part of the run's split.
    #[error("{path}: {error}")]
    Undecodable { path: String, error: String },
    /// Some files cannot be decoded, and `--strict-data` is set.
    #[error(
        "{path}: {error} (--strict-data is on; {} cannot be decoded)",
        count(*.files, "file")
    )]
    Strict {
        /// The path of the first file that cannot be decoded.
        path: String,
        error: String,
        files: usize,
    },
    /// Too few images can be decoded to form a training set and a validation set.
    #[error(
        "{} can be decoded, but at least {required} are required: one training image per class, \
         and more for validation; add images",
        count(*.usable, "image")
    )]
    TooFewImages { usable: usize, required: usize },
    /// No split keeps the data set's groups whole and leaves every class a training image.
    #[error(
        "the images form {}, too few to hold out whole groups and still train on every class; add groups, \
         or ignore them with --group-column none",
        count(*.groups, "group")
    )]
    TooFewGroups { groups: usize },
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
    /// A setting asks for a split, but the data set already defines its own.
    #[error(
        "--{} contradicts the data, which is already split ({}{}); remove this setting",
        .setting.name(),
        match .validation {
            0 => String::new(),
            files => count(*files, "validation file").to_string(),
        },
        match (.validation, .test) {
            (_, 0) => String::new(),
            (0, files) => count(*files, "test file").to_string(),
            (_, files) => format!(", {}", count(*files, "test file")),
        }
    )]
    AlreadyDivided {
        setting: DivisionSetting,
        validation: usize,
        test: usize,
    },
    /// The data set defines a validation or test set, but none of its files can be decoded.
    #[error("no image of the {part} set can be decoded; bad-files.jsonl lists them")]
    EmptyPart {
        /// The name of the empty set: `validation` or `test`.
        part: &'static str,
    },
    #[error(
        "{flag} names {name}, but the data has only {}",
        crate::words::few(&likeliest_first(known, name))
    )]
    UnknownOutput {
        flag: &'static str,
        name: String,
        known: Vec<String>,
    },
    #[error(
        "--min-recall {name}={recall} needs {needed} {kind} images of {name} to hold with 95 % confidence, but \
         there are {found}; add images, {remedy}or demand a lower recall"
    )]
    TooFewForRecall {
        name: String,
        recall: String,
        needed: usize,
        found: usize,
        /// The sets that choose the threshold.
        kind: &'static str,
        remedy: &'static str,
    },
    #[error(
        "no number of images can show that a recall of 1 holds; give --min-recall a lower one, such as 0.99"
    )]
    PerfectRecall,
    /// A data error that a worker reported as text.
    #[error("{0}")]
    Reported(String),
}

/// Puts those `names` first that contain what the user has `typed`.
fn likeliest_first<'a>(names: &'a [String], typed: &str) -> Vec<&'a String> {
    let mut names = Vec::from_iter(names);
    names.sort_by_cached_key(|name| !name.to_lowercase().contains(&typed.to_lowercase()));
    names
}

/// A class that has no training images.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Untrained {
    /// The name of the class.
    pub class: String,
    /// The number of the class's files that cannot be decoded.
    pub bad: usize,
}

/// A copy of the data set, as identified in an error message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DataFolder {
    /// The host that has this copy, or `None` for the data set recorded in the run directory.
    pub host: Option<String>,
    /// The SHA-256 over the paths and sizes of the copy's files.
    pub fingerprint: String,
}

fn different(known: &DataFolder, other: &DataFolder, difference: &Difference) -> String {
    match (&known.host, &other.host) {
        (None, Some(host)) => format!(
            "the data on {host} differs from the data that the run was started with: {difference}; \
             restore the files, or start a new run"
        ),
        _ => format!(
            "workers have different data: {known}, {other}; compared with the first: {difference}"
        ),
    }
}

/// An error in a worker's host or device.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum EnvironmentError {
    #[error(
        "a worker on {gpu} uses a GPU, but one on {cpu} uses the CPU; set --device cpu, or use \
         GPUs on every host"
    )]
    MixedDevices { gpu: String, cpu: String },
    #[error(
        "a worker on {host} uses GPU {gpu_uuid}, which a worker on {holder} already uses; give \
         each worker its own GPU: worker --gpu N"
    )]
    SharedGpu {
        /// The host of the worker that joined second.
        host: String,
        /// The host of the worker that already uses the GPU.
        holder: String,
        /// The UUID of the shared GPU, as reported by the driver.
        gpu_uuid: String,
    },
    /// The initial local workers cannot be started. Holds the launcher's error message.
    #[error("{0}")]
    LaunchFailed(String),
    /// A candidate does not fit into the memory of its workers. Holds the worker's message.
    #[error("{0}")]
    OutOfMemory(String),
    /// An environment error that a worker reported as text.
    #[error("{0}")]
    Reported(String),
}

/// The reason why the coordinator tells a worker to shut down.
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
    /// The worker restarts, and joins again.
    #[error("restart with {}", .0.assignment())]
    RestartWithout(NcclFeature),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StopReason {
    /// The validation loss did not improve for `patience` epochs.
    Patience,
    /// All scheduled epochs have been trained.
    MaxEpochs,
    /// Another epoch would exceed the run's time limit.
    MaxTime,
    /// The loss became infinite or NaN.
    NonFiniteLoss,
    /// The coordinator received SIGINT or SIGTERM.
    Interrupted,
    /// The search has chosen, or a sweep has its split. The job continues with the next stage, so this is never
    /// recorded as a run's end.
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

    /// Returns the reason whose [`StopReason::label`] is `label`.
    pub fn named(label: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|reason| reason.label() == label)
    }

    /// Returns whether training ended normally, rather than by an interrupt or a non-finite loss.
    pub const fn is_complete(self) -> bool {
        matches!(self, Self::Patience | Self::MaxEpochs | Self::MaxTime)
    }

    /// Returns the name of this reason in metrics, files and the journal.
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
