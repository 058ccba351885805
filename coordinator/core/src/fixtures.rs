//! Values that the tests of several modules and the simulation build.

use std::collections::BTreeMap;
use std::sync::LazyLock;
use std::time::Duration;

use crate::budget::Budget;
use crate::early_stopping::Rule;
use crate::event::{
    Checksum, DataFile, ListedFile, MemberInfo, Position, Precision, ValidationSum, WorkerId,
};
use crate::run::{Cadence, Files, NetworkTiming, RunSpec, Scope};
use crate::schedule::{Decay, GroupLrs, Schedule};
use crate::split::{Division, Method, UsedImages};

/// Returns a recipe for 8 files: 6 training samples in 3 steps, and 2 validation samples.
pub(crate) fn spec(workers: usize, local_ranks: u32) -> RunSpec {
    RunSpec {
        workers,
        local_ranks,
        min_workers: 1,
        max_workers: workers,
        spares: 0,
        start_timeout: None,
        rejoin_timeout: Duration::from_secs(5),
        hold_timeout: Duration::from_secs(30),
        quarantine: None,
        max_restarts: 2,
        stall_timeout: Duration::from_secs(10),
        checkpoints: Cadence::EpochsOnly,
        grace: Duration::from_secs(10),
        global_batch: 2,
        grouping: protocol::Grouping::SAMPLES,
        division: Division {
            method: Method::Stratified,
            validation: 0.25,
            test: 0.0,
        },
        division_asked: Vec::new(),
        inherited: UsedImages::default(),
        is_fold: false,
        metric: None,
        compares_calibrated_loss: false,
        min_recall: Vec::new(),
        limited_outputs: Vec::new(),
        unlabelled: 0,
        balance: false,
        exchange: Default::default(),
        network: NetworkTiming::Report,
        has_uniform_steps: true,
        objective: Default::default(),
        balance_classes: false,
        precise_batch_norm: None,
        optional_flips: Vec::new(),
        validation_chunk: 2,
        seed: 1,
        search: None,
        schedule: Schedule::new(GroupLrs::uniform(["stem", "fc"], 1e-3), Decay::Constant),
        budget: Budget {
            epochs: 9,
            time: None,
        },
        stopping: Rule {
            start_epoch: 1,
            patience_start: 1,
            patience: 9,
            min_delta: 0.0,
        },
        strict_data: false,
        streams_from: usize::MAX,
        precision: Some(Precision::Fp32),
        scope: Scope::Whole,
        max_threads: u32::MAX,
        threads_per_worker: None,
    }
}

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
