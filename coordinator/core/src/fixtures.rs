//! Values that the tests of several modules and the simulation build.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use crate::event::{Checksum, DataFile, ListedFile, MemberInfo, Position, ValidationSum, WorkerId};
use crate::run::Files;

/// Returns the position after `completed` steps of `epoch`.
pub(crate) fn at(epoch: u32, completed: u32) -> Position {
    Position { epoch, completed }
}

pub(crate) fn rank(rank: u32) -> MemberInfo {
    MemberInfo {
        worker: WorkerId(rank.into()),
        host: format!("host-{rank}"),
        rank: Some(rank),
        local_rank: None,
    }
}

pub(crate) fn data_file(path: impl ToString, label: u32, group: Option<u32>) -> DataFile {
    DataFile {
        path: path.to_string(),
        label,
        group,
        ..DataFile::default()
    }
}

/// Returns an entry of a run directory's file list. A checksum of 0 means that none is recorded.
pub(crate) fn listed_file(path: impl ToString, size: u64, checksum: u64) -> ListedFile {
    ListedFile {
        path: path.to_string(),
        size,
        checksum: Checksum::new(checksum),
    }
}

/// Returns a data set of the classes `ant` and `bee`, in which every file can be decoded.
pub(crate) fn insects(all: &[DataFile]) -> Files<'_> {
    static CLASSES: LazyLock<[String; 2]> = LazyLock::new(|| ["ant", "bee"].map(str::to_owned));
    Files {
        all,
        checksums: &[],
        classes: &*CLASSES,
        bad: const { &BTreeMap::new() },
    }
}

/// Returns the result of a chunk whose samples all have this loss, and are correctly predicted as class 0.
pub(crate) fn correct_chunk(chunk: u32, samples: usize, loss: f64) -> ValidationSum {
    ValidationSum {
        chunk,
        losses: vec![loss; samples],
        top5_correct: samples as u32,
        predicted: vec![0; samples],
        ..ValidationSum::default()
    }
}
