//! The scenario that a seed generates: the recipe, the data and the faults.

use std::time::Duration;

use coordinator_core::RunSpec;
use coordinator_core::budget::Budget;
use coordinator_core::early_stopping::Rule;
use coordinator_core::event::DataFile;
use coordinator_core::run::{Cadence, Quarantine};
use coordinator_core::split::Labelled;
use protocol::{Grouping, SplitMix64};

use super::fixtures::{self, at, data_file};
use super::lineage::Reference;

pub(super) struct Scenario {
    pub(super) spec: RunSpec,
    pub(super) files: Vec<DataFile>,
    /// The indices of the files that fail to decode.
    pub(super) bad: Vec<u32>,
    pub(super) reference: Reference,
    /// The number of steps between comparisons of the ranks' state checksums, or 0 for once per epoch.
    pub(super) check_every: u32,
    /// Whether devices are asynchronous, and return the result of a step or chunk after the next has begun.
    pub(super) results_come_late: bool,
    /// Whether old messages are redelivered throughout the run.
    pub(super) redelivers: bool,
    /// The number of machines over which the workers are spread.
    pub(super) machines: usize,
    /// The milliseconds that each write of a large file takes longer, and those that each upload does.
    pub(super) slow_writes: u64,
    pub(super) slow_uploads: u64,
    /// The numbers of the events before which a fault is injected.
    pub(super) faults: Vec<u64>,
}

impl Scenario {
    pub(super) fn streams(&self) -> bool {
        self.files.len() >= self.spec.streams_from
    }

    pub(super) fn has_slow_storage(&self) -> bool {
        self.slow_writes + self.slow_uploads > 0
    }

    pub(super) fn new(seed: u64, quiet: bool) -> Self {
        let mut random = SplitMix64::keyed(&[seed, 0x5363_656e]);
        let mut between = |low: u64, high: u64| low + random.below(high - low + 1);
        let mut spec = spec(seed, &mut between);
        // Ghost BatchNorm needs larger batches: these have one to three groups.
        let is_ghost = between(0, 9) == 0;
        if is_ghost {
            (spec.grouping, spec.global_batch) = (Grouping::GHOST, between(16, 56) as usize);
            spec.validation_chunk *= 4;
        }
        let count = between(12, if is_ghost { 240 } else { 48 }) as u32;
        let file = |n| data_file(format!("a/{n}.jpg"), 0, None);
        let files = (0..count).map(file).collect();
        let bad = match between(0, 2) {
            0 => vec![between(0, u64::from(count) - 1) as u32],
            _ => Vec::new(),
        };
        // A run that streams keeps a corrupt file in its split.
        let streams = between(0, 2) == 0;
        spec.streams_from = if streams { 0 } else { usize::MAX };
        let usable = (0..count).filter(|n| streams || !bad.contains(n));
        let usable: Vec<Labelled> = usable.map(|n| (n, 0)).collect();
        let check_every = between(0, 3) as u32;
        let results_come_late = between(0, 1) == 0;
        let redelivers = !quiet && between(0, 3) == 0;
        let poison = (between(0, 11) == 0).then(|| at(between(1, 3) as u32, between(1, 3) as u32));
        let faults = match (quiet, between(0, 9)) {
            (true, _) => 0,
            (_, 0) => 1,
            _ => between(1, 6),
        };
        let life = [120, 400, 900][between(0, 2) as usize];
        let mut faults: Vec<u64> = (0..faults).map(|_| between(1, life)).collect();
        faults.sort_unstable();
        spec.division.test = [0.0, 0.2][between(0, 1) as usize];
        spec.balance = between(0, 1) == 0 && !is_ghost;
        spec.budget.time =
            (between(0, 4) == 0).then(|| Duration::from_millis(between(100, 30_000)));
        // An epoch takes about a second.
        let (slow_writes, slow_uploads) = match between(0, 23) {
            0 => (between(1_000, 6_000), 0),
            1 => (0, between(1_000, 3_000)),
            2 => (between(1_000, 6_000), between(1_000, 3_000)),
            _ => (0, 0),
        };
        let is_slow = slow_writes + slow_uploads > 0;
        if is_slow {
            spec.budget.epochs += 3;
            faults.iter_mut().for_each(|event| *event *= 2);
        }
        let always_improves = is_slow && between(0, 1) == 0;
        let machines = if spec.local_ranks == 0 {
            between(1, 3) as usize
        } else {
            1
        };
        spec.exchange.stays_on_one_machine = between(0, 3) == 0;
        Self {
            reference: Reference::new(&spec, &usable, poison, always_improves),
            slow_writes,
            slow_uploads,
            spec,
            files,
            bad,
            check_every,
            results_come_late,
            redelivers,
            machines,
            faults,
        }
    }
}

fn spec(seed: u64, between: &mut impl FnMut(u64, u64) -> u64) -> RunSpec {
    let workers = between(1, 4) as usize;
    let max_workers = workers + between(0, 2) as usize;
    let spares = between(0, 3).saturating_sub(1) as usize;
    let launched = between(0, 2) > 0;
    let local_ranks = if launched { workers + spares } else { 0 };
    RunSpec {
        min_workers: if between(0, 2) > 0 {
            1
        } else {
            between(1, workers as u64) as usize
        },
        max_workers,
        spares,
        rejoin_timeout: Duration::from_millis(between(1, 6_000)),
        quarantine: (between(0, 3) == 0).then(|| Quarantine {
            losses: between(1, 4) as u32,
            within: Duration::from_secs(between(1, 30)),
        }),
        max_restarts: between(1, 3) as u32,
        stall_timeout: Duration::from_millis(between(5_000, 8_000)),
        checkpoints: match between(0, 2) {
            0 if seed.is_multiple_of(2) => Cadence::EpochsOnly,
            0 => Cadence::Adaptive,
            1 => Cadence::Steps(between(1, 4) as u32),
            _ => Cadence::Seconds(between(1, 20) as f64 / 10.0),
        },
        grace: Duration::from_millis(between(8_000, 12_000)),
        global_batch: max_workers + between(0, 3) as usize,
        validation_chunk: between(1, 4) as usize,
        seed,
        budget: Budget {
            epochs: between(2, 5) as u32,
            time: None,
        },
        stopping: Rule {
            start_epoch: 1,
            patience_start: 1,
            patience: between(1, 4) as u32,
            min_delta: 0.0,
        },
        ..fixtures::spec(workers, local_ranks as u32)
    }
}
