//! Decides which entries of the cache are removed. This module performs no I/O.

use std::path::PathBuf;

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Action {
    /// Show the path and the size of each entry
    List,
    /// Remove uploaded working copies, converted parquet files, interrupted downloads, and the CUDA libraries of other
    /// versions; with --run, the checkpoints that no resume needs
    Prune,
    /// Also remove downloads, cached features and exports of PyTorch models, and the demo set; with --run, the
    /// checkpoints of losing candidates, which then cannot be resumed
    Clean,
}

/// What an entry is, judging by its place and its name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    /// The default weights of a built-in model.
    Weights,
    /// A repository of the Hugging Face Hub.
    Repository,
    /// A model that was exported from a Python library.
    Export,
    /// What an interrupted download or an interrupted generation of the demo set has left.
    Partial,
    Cuda {
        is_current: bool,
    },
    Demo,
    Parquet,
    /// The features that reviews have computed.
    Features,
    /// The images that a worker has downloaded. Only their folder's name tells, so it must be in a directory that
    /// `is_dedicated` to the cache.
    Images {
        is_dedicated: bool,
    },
    Blocks,
    /// A run or a file that was downloaded from a bucket.
    Copy,
    /// The working copy of a run in a bucket, or a backup of one.
    WorkingCopy,
    /// What `coordinator fetch` or the user has put into the data directory.
    Fetched,
    Link,
    Unknown,
}

/// The parts of the output, in their order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Section {
    Weights,
    Cuda,
    Data,
    Copies,
    WorkingCopies,
    Fetched,
    Other,
    OlderCheckpoints,
    CopiedCheckpoints,
    CheckpointsOfLosers,
    TrainingFiles,
}

impl Kind {
    pub(super) fn section(self) -> Section {
        match self {
            Self::Weights | Self::Repository | Self::Export => Section::Weights,
            Self::Cuda { .. } => Section::Cuda,
            Self::Demo | Self::Features | Self::Parquet | Self::Images { .. } | Self::Blocks => {
                Section::Data
            }
            Self::Copy => Section::Copies,
            Self::WorkingCopy => Section::WorkingCopies,
            Self::Fetched => Section::Fetched,
            Self::Partial | Self::Link | Self::Unknown => Section::Other,
        }
    }
}

/// The reason why an entry, or the whole cache, is kept.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Reason {
    /// Another process holds the lock of this file.
    Locked(PathBuf),
    /// The bucket at `url` lacks this file.
    NotUploaded {
        file: PathBuf,
        url: String,
    },
    /// The entry is an outdated working copy that a resume has set aside, and the bucket lacks its version of this
    /// file. Such a backup is never uploaded.
    OnlyInBackup(PathBuf),
    /// The entry holds this file or folder, which the user may have added or changed, so that a download would not
    /// restore it.
    Foreign(PathBuf),
    /// The file has the name of default weights, but not their published checksum.
    OtherChecksum,
    /// The folder is named like a worker's download, but lies in `data`, where users keep their own images too.
    MaybeOwnImages,
    Fetched,
    Link,
    Unknown,
    /// This error has prevented a check.
    Unchecked(String),
    Unremovable(String),
}

/// What an action does with an entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Disposition {
    /// The action does not apply to entries of this kind.
    Listed,
    Keep(Reason),
    Remove,
}

/// Returns what `action` does with an entry. `check` reads files and asks buckets, so only an entry that would
/// otherwise be removed gets it.
pub(super) fn decide(
    action: Action,
    kind: Kind,
    check: impl FnOnce() -> Result<(), Reason>,
) -> Disposition {
    let is_disposable = matches!(
        kind,
        Kind::Partial | Kind::Parquet | Kind::WorkingCopy | Kind::Cuda { is_current: false }
    );
    if action == Action::List || action == Action::Prune && !is_disposable {
        return Disposition::Listed;
    }
    let checked = match kind {
        Kind::Images {
            is_dedicated: false,
        } => Err(Reason::MaybeOwnImages),
        Kind::Fetched => Err(Reason::Fetched),
        Kind::Link => Err(Reason::Link),
        Kind::Unknown => Err(Reason::Unknown),
        _ => check(),
    };
    checked.map_or_else(Disposition::Keep, |()| Disposition::Remove)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_action_removes_its_kinds_unless_the_check_objects() {
        use Action::{Clean, List, Prune};
        for (kind, removing) in [
            (Kind::WorkingCopy, &[Prune, Clean][..]),
            (Kind::Cuda { is_current: false }, &[Prune, Clean]),
            (Kind::Cuda { is_current: true }, &[Clean]),
            (Kind::Weights, &[Clean]),
            (Kind::Images { is_dedicated: true }, &[Clean]),
            (
                Kind::Images {
                    is_dedicated: false,
                },
                &[],
            ),
            (Kind::Fetched, &[]),
            (Kind::Link, &[]),
            (Kind::Unknown, &[]),
        ] {
            for action in [List, Prune, Clean] {
                let removes = |checked| decide(action, kind, || checked) == Disposition::Remove;
                let expected = removing.contains(&action);
                assert_eq!(removes(Ok(())), expected, "{action:?} {kind:?}");
                assert!(!removes(Err(Reason::OtherChecksum)), "{action:?} {kind:?}");
            }
        }
    }
}
