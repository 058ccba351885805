//! Predicts when NCCL cannot connect the GPUs of one machine directly.
//!
//! NCCL tries peer-to-peer transfers (P2P, over NVLink or PCIe), then shared memory, and then the network. As
//! of NCCL 2.28, the first two both need ranks with the same host identity and the same `/dev/shm`.

use std::collections::{BTreeMap, BTreeSet};

use crate::event::{Locality, Obstacle};

/// A rank that trains on a GPU.
#[derive(Debug, Clone, Copy)]
pub struct GpuRank<'a> {
    /// The machine's id, which is the same in all its containers. Empty if it is unknown.
    pub machine: &'a str,
    pub host: &'a str,
    pub locality: &'a Locality,
}

impl GpuRank<'_> {
    /// Returns the name by which NCCL tells hosts apart.
    fn identity(&self) -> &str {
        match self.locality.host_id.as_str() {
            "" => self.host,
            chosen => chosen,
        }
    }
}

/// Returns each obstacle among `ranks`, with the host names on the machines that have it.
pub fn obstacles<'a>(ranks: &[GpuRank<'a>]) -> BTreeMap<Obstacle, BTreeSet<&'a str>> {
    let mut machines = BTreeMap::<_, Vec<_>>::new();
    for rank in ranks.iter().filter(|rank| !rank.machine.is_empty()) {
        machines.entry(rank.machine).or_default().push(*rank);
    }
    let mut found = BTreeMap::<_, BTreeSet<_>>::new();
    for ranks in machines.values() {
        if let Some(obstacle) = obstacle(ranks) {
            let hosts = ranks.iter().map(|rank| rank.host);
            found.entry(obstacle).or_default().extend(hosts);
        }
    }
    found
}

/// Returns the first obstacle between the ranks of one machine. A user who disables only P2P or only shared
/// memory leaves NCCL the other, so that is none.
fn obstacle(ranks: &[GpuRank<'_>]) -> Option<Obstacle> {
    let [first, _, ..] = ranks else {
        return None;
    };
    let any = |holds: &dyn Fn(&Locality) -> bool| ranks.iter().any(|rank| holds(rank.locality));
    if ranks.iter().any(|rank| rank.identity() != first.identity()) {
        Some(Obstacle::HostNames)
    } else if any(&|rank| rank.shm_device != first.locality.shm_device) {
        Some(Obstacle::SharedMemory)
    } else if any(&|rank| rank.p2p_disabled) && any(&|rank| rank.shm_disabled) {
        Some(Obstacle::Disabled)
    } else if any(&|rank| (1..ranks.len()).contains(&(rank.accessible_gpus as usize))) {
        Some(Obstacle::HiddenPeers)
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rank<'a>(machine: &'a str, host: &'a str, locality: &'a Locality) -> GpuRank<'a> {
        GpuRank {
            machine,
            host,
            locality,
        }
    }

    /// Returns the locality of a worker that can open both GPUs of its machine, after `change`.
    fn with(change: fn(&mut Locality)) -> Locality {
        let mut locality = Locality {
            shm_device: 25,
            accessible_gpus: 2,
            ..Locality::default()
        };
        change(&mut locality);
        locality
    }

    #[test]
    fn two_ranks_of_a_machine_have_the_obstacle_that_nccl_meets_first() {
        use Obstacle::{Disabled, HiddenPeers, HostNames, SharedMemory};
        let plain = with(|_| {});
        let container = with(|locality| (locality.shm_device, locality.accessible_gpus) = (26, 1));
        let named = with(|locality| locality.host_id = "node".to_owned());
        let no_p2p = with(|locality| locality.p2p_disabled = true);
        let no_shm = with(|locality| locality.shm_disabled = true);
        let confined = with(|locality| locality.accessible_gpus = 1);
        let unknown = with(|locality| locality.accessible_gpus = 0);
        let cases = [
            (&plain, "a", &plain, None),
            (&plain, "b", &container, Some(HostNames)),
            (&plain, "a", &container, Some(SharedMemory)),
            (&named, "b", &named, None),
            (&named, "a", &plain, Some(HostNames)),
            (&no_p2p, "a", &no_p2p, None),
            (&no_shm, "a", &no_shm, None),
            (&no_p2p, "a", &no_shm, Some(Disabled)),
            (&plain, "a", &confined, Some(HiddenPeers)),
            (&unknown, "a", &unknown, None),
        ];
        for (first, host, second, expected) in cases {
            let ranks = [rank("one", "a", first), rank("one", host, second)];
            assert_eq!(obstacle(&ranks), expected, "{ranks:?}");
        }
    }

    #[test]
    fn only_ranks_that_share_a_machine_are_compared() {
        let plain = with(|_| {});
        let disabled =
            with(|locality| (locality.p2p_disabled, locality.shm_disabled) = (true, true));
        let ranks = [
            rank("one", "a", &plain),
            rank("two", "c", &plain),
            rank("one", "b", &plain),
            rank("two", "d", &plain),
            rank("sound", "e", &plain),
            rank("sound", "e", &plain),
            rank("alone", "f", &disabled),
            rank("", "g", &plain),
            rank("", "h", &plain),
        ];
        let expected = [(Obstacle::HostNames, BTreeSet::from(["a", "b", "c", "d"]))];
        assert_eq!(obstacles(&ranks), expected.into());
    }
}
