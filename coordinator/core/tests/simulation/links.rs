//! The simulated links between machines, which may break while every machine still reaches the coordinator.

use std::net::SocketAddr;

use coordinator_core::event::{Event, WorkerId};

use super::cluster::{Cluster, Item};

/// The milliseconds after which a worker gives up connecting to a peer.
const CHECK_TIMEOUT: u64 = 4_000;

#[derive(Debug, Clone, Copy)]
pub(super) struct BrokenLink {
    pub(super) machines: [usize; 2],
    pub(super) until: u64,
    /// Whether small packets pass, as with a wrong MTU, so that only process groups notice the fault.
    pub(super) passes_check: bool,
}

impl Cluster {
    fn machine(&self, pid: usize) -> usize {
        pid % self.scenario.machines
    }

    pub(super) fn link_address(&self, pid: usize) -> SocketAddr {
        ([10, 0, 0, self.machine(pid) as u8], pid as u16).into()
    }

    fn faults_between(&self, from: usize, to: usize) -> impl Iterator<Item = &BrokenLink> {
        let (a, b) = (self.machine(from), self.machine(to));
        let links = self.broken_links.iter();
        links.filter(move |link| [[a, b], [b, a]].contains(&link.machines) && self.now < link.until)
    }

    pub(super) fn reaches(&self, from: usize, to: usize) -> bool {
        self.faults_between(from, to).next().is_none()
    }

    /// Returns whether a link of the process's machine is broken, or has been.
    pub(super) fn has_lost_a_link(&self, pid: usize) -> bool {
        let mut links = self.broken_links.iter();
        links.any(|link| link.machines.contains(&self.machine(pid)))
    }

    /// Draws two different machines, of which there must be several.
    pub(super) fn two_machines(&mut self) -> [usize; 2] {
        let count = self.scenario.machines as u64;
        let first = self.between(0, count - 1);
        [first, (first + self.between(1, count - 1)) % count].map(|machine| machine as usize)
    }

    pub(super) fn break_link(&mut self, link: BrokenLink) {
        self.log(|| format!("fault: {link:?}"));
        self.count("links that broke");
        self.broken_links.push(link);
        for ring in 0..self.rings.len() {
            self.break_if_disconnected(ring);
        }
    }

    pub(super) fn check_links(&mut self, sid: usize, peers: Vec<(WorkerId, SocketAddr)>) {
        for (peer, address) in peers {
            let (from, to) = (self.sessions[sid].pid, usize::from(address.port()));
            let (delay, works) = match self.faults_between(from, to).all(|link| link.passes_check) {
                true => (1, self.processes[to].alive),
                false => (CHECK_TIMEOUT, false),
            };
            self.after(delay, Item::Checked(sid, peer, works));
        }
    }

    pub(super) fn report_link(&mut self, sid: usize, peer: WorkerId, works: bool) {
        let (pid, reached) = (self.sessions[sid].pid, vec![(peer, works)]);
        if self.processes[pid].session == Some(sid) {
            self.up(pid, |worker| Event::LinksChecked { worker, reached });
        }
    }

    /// Returns the size of the largest group of `pids` that all reach each other, by trying all groups.
    pub(super) fn largest_group(&self, pids: &[usize]) -> usize {
        let Some((first, rest)) = pids.split_first() else {
            return 0;
        };
        let linked = rest.iter().filter(|other| self.reaches(*first, **other));
        let with_first = 1 + self.largest_group(&Vec::from_iter(linked.copied()));
        with_first.max(self.largest_group(rest))
    }
}
