//! Injects each kind of fault into a cluster.

use std::time::Duration;

use anyhow::{Result, ensure};
use rustix::process::Signal;

use super::cluster::{Cluster, Worker};
use super::flapping::Flapping;
use super::interrupt::{interrupted, sleep};
use super::kind::{Fault, Target};
use crate::{TIMEOUT, Throttled, alive, pause, read, terminate, unpause, within};

/// The timeout for the coordinator to notice a full disk, which it does at its next write.
const NOTICED: Duration = Duration::from_secs(120);

impl Cluster {
    /// Injects a fault, and undoes it if it has a duration. What it ends stays down for `downtime`, unless the product
    /// itself restarts it.
    pub fn inject(&mut self, target: Target, fault: Fault, downtime: Duration) -> Result<()> {
        let pids = self.pids(target);
        match fault {
            Fault::Kill => self.kill(target, &pids, downtime)?,
            Fault::Pause(_) => {
                // A keepalive timeout that a pause exceeds is so short that a busy machine can exceed it too.
                self.explained_losses = usize::MAX;
                fault.inject(&pids);
            }
            Fault::Interrupt => {
                if !self.run.has_ended() {
                    self.run.signal(Signal::INT);
                }
                self.resume(Some(fault))?;
            }
            Fault::Leave(time) => {
                self.mark(&pids, fault);
                pids.into_iter().for_each(terminate);
                sleep(time);
            }
            Fault::Throttle => self.throttled = pids.first().copied().map(Throttled::new),
            Fault::SlowDisk(time) => {
                let slow_disk = &self.machines.hardware().slow_disk;
                slow_disk.set(time.as_millis() as i64 / 10);
                sleep(time);
                slow_disk.set(0);
            }
            Fault::FullDisk => {
                let filler = self.machines.hardware().disk.fill();
                within(NOTICED, || interrupted() || self.run.has_ended());
                std::fs::remove_file(filler)?;
                if self.run.has_ended() {
                    sleep(downtime);
                    self.resume(None)?;
                }
            }
            Fault::Join | Fault::StaleCopy => self.add_newcomer()?,
            Fault::RotateToken => self.rotate_token(target, &pids)?,
            _ => {
                if let Some(host) = self.host(target, &pids) {
                    self.inject_into_host(host, fault)?;
                }
            }
        }
        Ok(())
    }

    fn inject_into_host(&mut self, host: usize, fault: Fault) -> Result<()> {
        for worker in self.workers.iter_mut().filter(|worker| worker.host == host) {
            worker.breaks_groups |= matches!(fault, Fault::FlappingLink | Fault::BlackHole);
        }
        let network = self.machines.network();
        match fault {
            Fault::Disconnect(time) => {
                network.disconnect(host);
                sleep(time);
                network.reconnect(host);
            }
            Fault::SlowLink(time, megabits) => {
                let is_slow = network.slow_down(host, megabits);
                ensure!(is_slow, "this kernel has no `tbf` queue: modprobe sch_tbf");
                sleep(time);
                network.speed_up(host);
            }
            Fault::BrokenLink => network.break_link(host, host - 1),
            Fault::FlappingLink => self.flapping = Some(Flapping::new(host)),
            Fault::BlackHole => network.drop_large_packets(host, 0),
            Fault::SetClock(seconds) => self.machines.hardware().clocks[host].set(seconds),
            Fault::Firewall => {
                (1..host).for_each(|peer| network.break_link(host, peer));
                // A short run would otherwise end before the newcomer has started.
                let workers = self.run.workers();
                workers.iter().copied().for_each(pause);
                let added = self.add_newcomer();
                workers.into_iter().for_each(unpause);
                added?;
            }
            _ => unreachable!("{fault:?} hits no host"),
        }
        Ok(())
    }

    /// Returns the ids of the processes that a fault on `target` hits. It waits up to a second for workers that are starting.
    fn pids(&mut self, target: Target) -> Vec<u32> {
        let launchers = self.workers.iter().filter(|worker| worker.is_launcher());
        let launchers = Vec::from_iter(launchers.map(|worker| worker.child.id()));
        let run = &self.run;
        let ranks = |ranks: &[u32]| {
            let live = || Vec::from_iter(ranks.iter().filter_map(|rank| run.worker(*rank)));
            let mut pids = Vec::new();
            within(Duration::from_secs(1), || {
                pids = live();
                pids.len() == ranks.len()
            });
            pids
        };
        let mut pids = match target {
            Target::RankZero => ranks(&[0]),
            Target::RankOne => ranks(&[1]),
            Target::Launched(rank) => ranks(&[rank]),
            Target::All if self.workers.is_empty() => ranks(&[0, 1]),
            Target::All => run.workers(),
            Target::Worker(which) => {
                let mut live = run.workers();
                live.retain(|pid| !launchers.contains(pid));
                Vec::from_iter(which.checked_rem(live.len()).map(|index| live[index]))
            }
            Target::Launcher => launchers,
            Target::Coordinator | Target::LastHost | Target::Newcomer => Vec::new(),
        };
        if target.includes_coordinator() && !self.run.has_ended() {
            pids.insert(0, self.run.pid());
        }
        pids
    }

    /// Returns the host of a target that has these processes.
    fn host(&self, target: Target, pids: &[u32]) -> Option<usize> {
        let hosts = |is_it: &dyn Fn(&Worker) -> bool| {
            let workers = self.workers.iter().filter(|worker| is_it(worker));
            workers.map(|worker| worker.host).max()
        };
        match target {
            Target::Coordinator => Some(0),
            Target::Newcomer => self.newcomer.as_ref().map(|(host, _)| *host),
            Target::LastHost => hosts(&|worker| !worker.is_newcomer),
            _ => hosts(&|worker| pids.contains(&worker.child.id())),
        }
    }

    /// Records that `fault` ends the cluster's own workers among `pids`. Returns whether there are any.
    fn mark(&mut self, pids: &[u32], fault: Fault) -> bool {
        let hit = self.workers.iter_mut();
        let hit = hit.filter(|worker| pids.contains(&worker.child.id()));
        hit.map(|worker| worker.ended_by = Some(fault)).count() > 0
    }

    fn kill(&mut self, target: Target, pids: &[u32], downtime: Duration) -> Result<()> {
        let workers = match target {
            Target::Launcher => self.run.workers().len().saturating_sub(pids.len()),
            _ => pids.iter().filter(|pid| **pid != self.run.pid()).count(),
        };
        self.explained_losses = self.explained_losses.saturating_add(workers);
        Fault::Kill.inject(pids);
        if self.mark(pids, Fault::Kill) || target.includes_coordinator() {
            sleep(downtime);
        }
        if target.includes_coordinator() {
            self.resume(Some(Fault::Kill))?;
        }
        Ok(())
    }

    /// Replaces the join token, and kills the target so that new connections need it.
    fn rotate_token(&mut self, target: Target, pids: &[u32]) -> Result<()> {
        let token = "the-join-token-after-the-rotation";
        self.machines.set_token("coordinator", token);
        if target != Target::Coordinator {
            self.machines.set_token("workers", token);
            return self.kill(target, pids, Duration::ZERO);
        }
        self.kill(target, pids, Duration::ZERO)?;
        let has_noticed = |worker: &Worker| {
            !alive(worker.child.id()) || read(&worker.log).contains("another join token")
        };
        let is_noticed = within(TIMEOUT, || {
            interrupted() || self.run.has_ended() || self.workers.iter().any(has_noticed)
        });
        ensure!(is_noticed, "no worker says that the tokens differ");
        self.machines.set_token("workers", token);
        Ok(())
    }

    /// Starts the newcomer, unless it runs already, and waits until it has reached the coordinator.
    fn add_newcomer(&mut self) -> Result<()> {
        let Some((host, command)) = self.newcomer.take() else {
            return Ok(());
        };
        self.add(host, command)?;
        let newcomer = self.workers.last_mut().expect("just added");
        newcomer.is_newcomer = true;
        let log = newcomer.log.clone();
        self.reach(TIMEOUT, |_| {
            let said = read(&log);
            said.contains("joined run") || said.contains("waiting for a candidate")
        })
    }
}
