//! The vote that shows whether the NCCL collectives of a process group have delivered the data of every rank.
//!
//! An aborted NCCL kernel stops waiting for data, but still tells its peers that its own has arrived. Their collectives
//! then end with a wrong result and without an error, so no local check can find the fault. Only the rank that has
//! aborted knows of it.
//!
//! Each rank therefore waits for its collectives, checks that it has not aborted, and only then all-reduces a *ballot*.
//! If any result was wrong, at least one ballot is missing. That all-reduce can end with stale data too, so each ballot
//! is a pseudo-random number that depends on the rank and the round, and every rank knows what their sum must be.

use std::sync::atomic::{AtomicU64, Ordering};

use protocol::SplitMix64;
use tch::{Device, Kind, TchError};

use crate::ProcessGroup;
use crate::error::{Error, failed};

const VOTING: &str = "confirming the collectives";

/// The state of one rank's votes.
#[derive(Debug)]
pub(crate) struct Voter {
    gpu: Device,
    /// The number of votes so far, which is the same on all ranks.
    round: AtomicU64,
}

impl Voter {
    pub(crate) fn new(gpu: u32) -> Self {
        Self {
            gpu: Device::Cuda(gpu as usize),
            round: AtomicU64::new(0),
        }
    }

    /// Holds one vote with the other ranks of `group`. It launches no kernel apart from that of NCCL.
    pub(crate) fn vote(&self, group: &ProcessGroup) -> Result<(), Error> {
        let round = self.round.fetch_add(1, Ordering::Relaxed);
        let copying = |error: TchError| failed(VOTING, error);
        let bytes = ballot(round, group.rank()).to_ne_bytes().to_vec();
        let pinned = cuda::stage(&[bytes], self.gpu)?;
        let mut on_host = pinned.f_view_dtype(Kind::Int64).map_err(copying)?;
        // This copy blocks until the stream has finished its earlier work, which includes the collectives.
        let mut sum = on_host.f_to_device(self.gpu).map_err(copying)?;
        group.check()?;
        group.all_reduce_sum(&mut sum)?;
        on_host.f_copy_(&sum).map_err(copying)?;
        if on_host.f_int64_value(&[0]).map_err(copying)? == tally(round, group.world_size()) {
            return Ok(());
        }
        group.check()?;
        Err(failed(VOTING, "another rank has aborted the process group"))
    }
}

/// Returns the ballot of `rank` in `round`. It has 47 bits, so that 65,536 ranks cannot overflow the sum.
fn ballot(round: u64, rank: u32) -> i64 {
    (SplitMix64::keyed(&[round, rank.into()]).next_u64() >> 17) as i64
}

/// Returns the sum of all ballots of `round`.
fn tally(round: u64, world_size: u32) -> i64 {
    (0..world_size).map(|rank| ballot(round, rank)).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_stale_repeated_or_missing_ballot_gives_the_tally() {
        for world_size in [2, 4, 8] {
            for round in 1..200 {
                let right = tally(round, world_size);
                for rank in 0..world_size {
                    let others = right - ballot(round, rank);
                    let neighbour = ballot(round, (rank + 1) % world_size);
                    let stale = (0..round).flat_map(|at| [ballot(at, rank), tally(at, world_size)]);
                    for instead in stale.chain([0, neighbour]) {
                        assert_ne!(others + instead, right);
                        assert_ne!(instead, right);
                    }
                }
            }
        }
    }
}
