//! Tracks the machines on which the transfers between GPUs work, and those that must do without an [`NcclFeature`].
//!
//! With PCIe Access Control Services or an IOMMU, a driver may offer peer-to-peer (P2P) transfers although none ever
//! arrives. Only a completed step shows that they work.

use std::collections::{BTreeMap, BTreeSet};

use super::Member;
use crate::WorkerId;
use crate::event::{NcclFeature, Now, P2pUse, Scan};

/// The number of consecutive broken groups after which P2P is blamed in a group that spans machines. There, the network
/// is the more likely cause.
const GROUPS_ACROSS_MACHINES: u32 = 3;

/// A worker with a GPU.
#[derive(Debug, Clone, Copy)]
struct Gpu<'a> {
    worker: WorkerId,
    host: &'a str,
    scan: &'a Scan,
}

/// Groups the `ranks` that have a GPU by their machine.
fn by_machine<'a>(
    ranks: impl IntoIterator<Item = (WorkerId, &'a Member)>,
) -> BTreeMap<&'a str, Vec<Gpu<'a>>> {
    let mut machines = BTreeMap::<_, Vec<_>>::new();
    for (worker, member) in ranks {
        if let Some(scan) = member.scan.as_ref().filter(|scan| scan.on_gpu) {
            let host = member.host.as_str();
            let machine = match scan.processors.machine.as_str() {
                "" => host,
                known => known,
            };
            let gpus = machines.entry(machine).or_default();
            gpus.push(Gpu { worker, host, scan });
        }
    }
    machines
}

/// A GPU whose transfers have not carried a step yet.
#[derive(Debug)]
struct Untried {
    machine: String,
    host: String,
    uuid: String,
}

/// The workers that must restart before they can form a group.
#[derive(Debug, Default)]
pub(crate) struct Restarts {
    pub(crate) workers: Vec<WorkerId>,
    /// The hosts on which the feature is given up only now, because some of their workers already lack it.
    pub(crate) disagreeing: BTreeSet<String>,
}

#[derive(Debug, Default)]
pub(crate) struct PeerToPeer {
    /// The UUIDs of the GPUs that have completed a step with P2P.
    proven: BTreeSet<String>,
    /// The features that machines do without.
    disabled: BTreeSet<(NcclFeature, String)>,
    /// The other GPUs that use P2P in the latest generation.
    untried: Vec<Untried>,
    spans_machines: bool,
    /// Whether the latest generation includes a machine that has given P2P up.
    is_retry: bool,
    /// Whether the latest generation has timed out.
    has_hung: bool,
    /// Whether the latest generation has failed for a reason that has nothing to do with P2P.
    is_explained: bool,
    /// The time until which each restarting external worker is awaited, oldest first. Any worker may take its place,
    /// because a study may give it to another candidate.
    restarting: Vec<Now>,
}

impl PeerToPeer {
    /// Starts to watch the generation of `ranks`.
    pub(crate) fn begin<'a>(&mut self, ranks: impl IntoIterator<Item = (WorkerId, &'a Member)>) {
        let mut machines = by_machine(ranks);
        self.spans_machines = machines.len() > 1;
        machines.retain(|_, gpus| gpus.len() > 1);
        self.is_retry = machines
            .keys()
            .any(|name| self.lacks(NcclFeature::P2p, name));
        self.is_explained = false;
        self.has_hung = false;
        self.untried.clear();
        for (machine, gpus) in machines {
            let is_untried = |gpu: &Gpu<'_>| {
                !gpu.scan.locality.p2p_disabled && !self.proven.contains(&gpu.scan.gpu_uuid)
            };
            let untried = gpus.into_iter().filter(is_untried).map(|gpu| Untried {
                machine: machine.to_owned(),
                host: gpu.host.to_owned(),
                uuid: gpu.scan.gpu_uuid.clone(),
            });
            self.untried.extend(untried);
        }
    }

    fn lacks(&self, feature: NcclFeature, machine: &str) -> bool {
        self.disabled.contains(&(feature, machine.to_owned()))
    }

    /// Records that the generation has completed a step.
    pub(crate) fn stepped(&mut self) {
        let uuids = self.untried.drain(..).map(|gpu| gpu.uuid);
        self.proven.extend(uuids);
    }

    pub(crate) fn hung(&mut self) {
        self.has_hung = true;
    }

    pub(crate) fn explained(&mut self) {
        self.is_explained = true;
    }

    /// Records the loss of a rank, which explains why the others have waited in vain.
    pub(crate) fn lost_rank(&mut self) {
        self.has_hung = false;
        self.untried.clear();
    }

    /// Gives P2P up on the machines that have not completed a step with it, if the generation has hung. It was the last of
    /// so many `broken_groups` in a row. Returns the hosts that this affects.
    pub(crate) fn blame(&mut self, broken_groups: u32) -> BTreeSet<String> {
        if !self.has_hung || self.spans_machines && broken_groups < GROUPS_ACROSS_MACHINES {
            return BTreeSet::new();
        }
        let machines = self.untried.iter().map(|gpu| gpu.machine.clone());
        self.disabled
            .extend(machines.map(|machine| (NcclFeature::P2p, machine)));
        self.untried.drain(..).map(|gpu| gpu.host).collect()
    }

    /// Gives `feature` up on the machine of `worker`, if several of the `members` have a GPU there and one of them uses
    /// it. Returns the hosts that this affects.
    pub(crate) fn give_up<'a>(
        &mut self,
        feature: NcclFeature,
        worker: WorkerId,
        members: impl IntoIterator<Item = (WorkerId, &'a Member)>,
    ) -> BTreeSet<String> {
        for (machine, gpus) in by_machine(members) {
            if gpus.len() > 1
                && gpus.iter().any(|gpu| gpu.worker == worker)
                && gpus.iter().any(|gpu| gpu.scan.locality.uses(feature))
                && self.disabled.insert((feature, machine.to_owned()))
            {
                return gpus.iter().map(|gpu| gpu.host.to_owned()).collect();
            }
        }
        BTreeSet::new()
    }

    /// Returns those of the future `ranks` that still use `feature` on a machine that does without. The ranks of a machine
    /// must agree, because each chooses the transport for its own end of a connection.
    pub(crate) fn restarts<'a>(
        &mut self,
        feature: NcclFeature,
        ranks: impl IntoIterator<Item = (WorkerId, &'a Member)>,
    ) -> Restarts {
        let mut restarts = Restarts::default();
        for (machine, gpus) in by_machine(ranks) {
            let uses_it = |gpu: &&Gpu<'_>| gpu.scan.locality.uses(feature);
            let enabled = Vec::from_iter(gpus.iter().filter(uses_it));
            let disagrees = (1..gpus.len()).contains(&enabled.len());
            if disagrees && self.disabled.insert((feature, machine.to_owned())) {
                let hosts = gpus.iter().map(|gpu| gpu.host.to_owned());
                restarts.disagreeing.extend(hosts);
            }
            if gpus.len() > 1 && self.lacks(feature, machine) {
                let workers = enabled.iter().map(|gpu| gpu.worker);
                restarts.workers.extend(workers);
            }
        }
        restarts
    }

    /// Returns the part that P2P has played in the latest generation.
    pub(crate) fn usage(&self) -> P2pUse {
        match (self.untried.is_empty(), self.is_retry) {
            _ if self.is_explained => P2pUse::Irrelevant,
            (false, _) => P2pUse::Untried,
            (true, true) => P2pUse::GivenUp,
            (true, false) => P2pUse::Irrelevant,
        }
    }

    pub(crate) fn await_restart(&mut self, until: Now) {
        self.restarting.push(until);
    }

    /// Records that an external worker has joined, and returns whether it was awaited.
    pub(crate) fn joined(&mut self, now: Now) -> bool {
        self.restarting.retain(|until| now < *until);
        self.restarting.pop().is_some()
    }

    /// Returns the number of external workers that are expected back from their restart.
    pub(crate) fn restarting(&self, now: Now) -> usize {
        let deadlines = self.restarting.iter();
        deadlines.filter(|until| now < **until).count()
    }
}
