//! Finds out which workers reach each other, so that no process group is formed over a broken link.
//!
//! Workers at different addresses connect to each other when one of them joins, and after a group has broken. A worker
//! that is left out stays a member, and returns when a later check of its links succeeds.

use core::net::SocketAddr;
use std::collections::BTreeMap;

use super::Run;
use super::parts::{Member, Pair};
use crate::event::{BrokenLink, Command, Fact, WorkerId};

impl Run {
    /// Has the links checked of which at least one end is `selected`.
    pub(super) fn check_links(&mut self, selected: impl Fn(WorkerId) -> bool) {
        let listens = |(id, member): (WorkerId, &Member)| Some((id, member.link_address()?.ip()));
        let all = Vec::from_iter(self.members.iter().filter_map(listens));
        let mut pairs = Vec::new();
        for (one, ip) in all.iter().filter(|(id, _)| selected(*id)) {
            let remote = all.iter().filter(|(_, other)| other != ip);
            pairs.extend(remote.flat_map(|(other, _)| [(*one, *other), (*other, *one)]));
        }
        let due = self.now + self.spec.stall_timeout;
        pairs.retain(|pair| self.links.doubt(*pair, due));
        self.ask_about(pairs);
    }

    pub(super) fn recheck_links(&mut self) {
        let pairs = self.links.take_due(self.now, self.spec.stall_timeout);
        self.ask_about(pairs);
    }

    fn ask_about(&mut self, pairs: Vec<Pair>) {
        let mut requests: BTreeMap<WorkerId, Vec<(WorkerId, SocketAddr)>> = BTreeMap::new();
        for (from, to) in pairs {
            if let Some(address) = self.members.get(to).and_then(Member::link_address) {
                requests.entry(from).or_default().push((to, address));
            }
        }
        for (worker, peers) in requests {
            self.send(worker, Command::CheckLinks(peers));
        }
    }

    /// Returns whether Gloo would have to connect IPv4 with IPv6, which it refuses even where TCP would work.
    fn mixes_families(&self, (from, to): Pair) -> bool {
        let is_ipv4 = |id| {
            let scan = self
                .members
                .get(id)?
                .scan
                .as_ref()
                .filter(|scan| !scan.on_gpu)?;
            Some(scan.link_address?.is_ipv4())
        };
        is_ipv4(from)
            .zip(is_ipv4(to))
            .is_some_and(|(one, other)| one != other)
    }

    pub(super) fn on_links_checked(&mut self, worker: WorkerId, reached: Vec<(WorkerId, bool)>) {
        for (peer, works) in reached {
            if works && !self.mixes_families((worker, peer)) {
                self.links.works((worker, peer));
            } else {
                self.links.fails((worker, peer), self.now);
            }
        }
        if self.phase.has_generation() {
            self.report_left_out();
        }
    }

    /// Returns whether a link between two available members awaits its first check.
    pub(super) fn checks_links(&self) -> bool {
        let mut doubted = self.links.doubted();
        doubted.any(|(pair, broken_since)| broken_since.is_none() && self.are_available(pair))
    }

    /// Returns whether a link between two available members broke less than the rejoin timeout ago.
    pub(super) fn expects_a_link_to_return(&self) -> bool {
        let is_recent = |since| self.now < since + self.spec.rejoin_timeout;
        let mut doubted = self.links.doubted();
        doubted.any(|(pair, since)| since.is_some_and(is_recent) && self.are_available(pair))
    }

    fn are_available(&self, (from, to): Pair) -> bool {
        let is_available = |id| self.members.get(id).is_some_and(Member::is_available);
        is_available(from) && is_available(to)
    }

    /// Returns a broken link between two available members.
    pub(super) fn broken_link(&self) -> Option<BrokenLink> {
        let pair = self.broken_pairs().find(|pair| self.are_available(*pair))?;
        self.describe(pair)
    }

    fn broken_pairs(&self) -> impl Iterator<Item = Pair> {
        let doubted = self.links.doubted();
        doubted.filter_map(|(pair, broken_since)| broken_since.and(Some(pair)))
    }

    fn describe(&self, (from, to): Pair) -> Option<BrokenLink> {
        let end = |id| Some((self.info(id)?, self.members.get(id)?.link_address()?));
        let ((from, source), (to, destination)) = (end(from)?, end(to)?);
        Some(BrokenLink {
            from,
            source_ip: source.ip(),
            to,
            destination,
        })
    }

    /// Marks the members that a broken link keeps out of the generation, and reports those to which that is new.
    pub(super) fn report_left_out(&mut self) {
        let has_rank = |id| self.members.get(id).is_some_and(Member::is_assigned);
        let mut causes = BTreeMap::new();
        for pair @ (from, to) in self.broken_pairs() {
            if has_rank(from) != has_rank(to) {
                let outside = if has_rank(from) { to } else { from };
                causes.entry(outside).or_insert(pair);
            }
        }
        let mut new = Vec::new();
        for (id, member) in self.members.iter_mut() {
            let cause = causes.get(&id);
            new.extend(
                cause
                    .filter(|_| !member.is_left_out)
                    .map(|pair| (id, *pair)),
            );
            member.is_left_out = cause.is_some();
        }
        for (id, pair) in new {
            if let Some((member, link)) = self.info(id).zip(self.describe(pair)) {
                let link = Box::new(link);
                self.notify(Fact::LeftOut { member, link });
            }
        }
    }
}
