//! The kinds of faults, and how each is injected into a cluster.

use std::time::Duration;

use anyhow::ensure;
use integration_tests::{kill, pause as stop, terminate, unpause};

use crate::cluster::Cluster;
use crate::interrupt::pause;

/// The bandwidth range of a slow link in Mbit/s. A step sends about 90 MB, which then takes 2 to 10 s.
const MEGABITS: std::ops::Range<u32> = 75..400;
/// The offsets by which a clock may jump, in seconds.
const STEPS: [i64; 4] = [-86_400, -45, 45, 86_400];
/// The timeout for the coordinator to notice a full disk, which it does at its next write.
const NOTICED: Duration = Duration::from_secs(120);

/// A kind of fault that can be injected into a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Fault {
    KillWorker,
    KillCoordinator,
    KillAll,
    StopWorker,
    StopCoordinator,
    PartitionWorker,
    PartitionCoordinator,
    SlowLink,
    ClockOfWorker,
    ClockOfCoordinator,
    SlowDisk,
    FullDisk,
    JoinLate,
    Leave,
}

/// Every fault with its name, which tables show and `ONLY` matches.
const ALL: [(Fault, &str); 14] = [
    (Fault::KillWorker, "a worker, SIGKILL"),
    (Fault::KillCoordinator, "coordinator, SIGKILL, resumed"),
    (Fault::KillAll, "everything, SIGKILL, resumed"),
    (Fault::StopWorker, "a worker, SIGSTOP for 0.5 to 12 s"),
    (
        Fault::StopCoordinator,
        "coordinator, SIGSTOP for 0.5 to 12 s",
    ),
    (
        Fault::PartitionWorker,
        "link of a worker down for 0.5 to 12 s",
    ),
    (
        Fault::PartitionCoordinator,
        "link of the coordinator down for 0.5 to 12 s",
    ),
    (Fault::SlowLink, "link of a worker slow"),
    (Fault::ClockOfWorker, "clock of a worker set"),
    (Fault::ClockOfCoordinator, "clock of the coordinator set"),
    (Fault::SlowDisk, "slow disk"),
    (Fault::FullDisk, "full disk, emptied, resumed"),
    (Fault::JoinLate, "a worker joins late"),
    (Fault::Leave, "a worker leaves (SIGTERM), and comes back"),
];

#[derive(Debug)]
pub(crate) struct Deck(Vec<(Fault, &'static str)>);

impl Deck {
    /// Returns a deck of the faults whose name contains `only`, or of all faults.
    pub(crate) fn new(only: Option<&str>) -> anyhow::Result<Self> {
        let mut faults = ALL.to_vec();
        faults.retain(|(_, name)| only.is_none_or(|only| name.contains(only)));
        ensure!(!faults.is_empty(), "ONLY: no fault has such a name");
        Ok(Self(faults))
    }

    /// Draws `count` faults. Consecutive seeds cycle through the deck, so that every kind occurs soon.
    pub(crate) fn draw(&self, seed: u64, count: usize) -> Vec<Drawn> {
        let mut random = fastrand::Rng::with_seed(seed);
        let all = self.0.len();
        let turn = |at: usize| (seed as usize).wrapping_mul(count).wrapping_add(at) % all;
        let mut faults: Vec<_> = (0..count).map(|at| self.0[turn(at)]).collect();
        random.shuffle(&mut faults);
        let drawn = |(fault, name)| Drawn {
            fault,
            name,
            delay: Duration::from_secs_f64(5.0 * random.f64()),
            duration: Duration::from_secs_f64(0.5 + 11.5 * random.f64()),
            downtime: Duration::from_secs_f64(3.0 * random.f64()),
            which: random.usize(..),
            megabits: random.u32(MEGABITS),
            step: STEPS[random.usize(..STEPS.len())],
        };
        faults.into_iter().map(drawn).collect()
    }
}

/// A fault with its random parameters. All are drawn up front, so that a seed always reproduces them.
#[derive(Debug)]
pub(crate) struct Drawn {
    pub(crate) fault: Fault,
    pub(crate) name: &'static str,
    /// The time to wait before injecting the fault.
    pub(crate) delay: Duration,
    duration: Duration,
    downtime: Duration,
    which: usize,
    megabits: u32,
    step: i64,
}

impl Drawn {
    /// Injects the fault and, if it is temporary, undoes it after its duration.
    pub(crate) fn inject(&self, cluster: &mut Cluster) -> anyhow::Result<()> {
        match self.fault {
            Fault::KillCoordinator => cluster.kill_coordinator(),
            Fault::KillAll => {
                cluster.kill_coordinator();
                cluster.kill_workers();
            }
            Fault::StopCoordinator => return self.stopped(cluster.coordinator()),
            Fault::PartitionCoordinator => return self.partitioned(cluster, Cluster::COORDINATOR),
            Fault::ClockOfCoordinator => cluster.set_clock(Cluster::COORDINATOR, self.step),
            Fault::SlowDisk => {
                cluster.delay_syncs(self.duration / 10);
                pause(self.duration)?;
                cluster.delay_syncs(Duration::ZERO);
            }
            Fault::FullDisk => {
                let filler = cluster.disk.fill();
                let noticed = cluster.await_exit(NOTICED);
                std::fs::remove_file(filler)?;
                noticed?;
            }
            Fault::JoinLate => cluster.add_worker(),
            _ => return self.on_a_worker(cluster),
        }
        if !cluster.is_up() {
            pause(self.downtime)?;
            cluster.resume();
        }
        Ok(())
    }

    fn on_a_worker(&self, cluster: &mut Cluster) -> anyhow::Result<()> {
        let Some((host, pid)) = cluster.worker(self.which) else {
            return Ok(());
        };
        match self.fault {
            Fault::KillWorker => {
                kill(pid);
                pause(self.downtime)?;
            }
            Fault::StopWorker => self.stopped(Some(pid))?,
            Fault::PartitionWorker => self.partitioned(cluster, host)?,
            Fault::SlowLink => {
                let slow = cluster.network.slow_down(host, self.megabits);
                ensure!(slow, "this kernel has no `tbf` queue: modprobe sch_tbf");
                let waited = pause(self.duration);
                cluster.network.speed_up(host);
                waited?;
            }
            Fault::ClockOfWorker => cluster.set_clock(host, self.step),
            Fault::Leave => {
                terminate(pid);
                pause(self.duration)?;
                cluster.come_back(host);
            }
            _ => {}
        }
        Ok(())
    }

    fn stopped(&self, pid: Option<u32>) -> anyhow::Result<()> {
        pid.into_iter().for_each(stop);
        let waited = pause(self.duration);
        pid.into_iter().for_each(unpause);
        waited
    }

    fn partitioned(&self, cluster: &Cluster, host: usize) -> anyhow::Result<()> {
        cluster.network.disconnect(host);
        let waited = pause(self.duration);
        cluster.network.reconnect(host);
        waited
    }
}
