//! Sums up where the time of a run's training steps went, and estimates its scaling efficiency.

use std::fmt;

use coordinator_core::event::{FinishedEpoch, Phases};

use crate::words::duration;

/// The seconds that the average rank spent in the training steps of some epochs.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct StepTime {
    /// The forward pass, the backward pass and the optimizer update.
    pub compute: f64,
    /// The wait for the network and for slower ranks.
    pub all_reduce: f64,
    pub data_wait: f64,
    /// The share of compute in the steps of the epochs that had several ranks, or `None` without such an
    /// epoch. It is derived from the phases, and is no comparison with a run on one worker.
    pub scaling_efficiency: Option<f64>,
}

impl StepTime {
    /// Returns `None` if none of `epochs` updated the weights. That leaves out the epoch of a linear probe,
    /// which does its work before its steps, and an epoch that was resumed after its last step.
    pub fn of(epochs: &[FinishedEpoch]) -> Option<Self> {
        let sum = |fewest_ranks| {
            let mut sum = Phases::default();
            for epoch in epochs {
                if epoch.phases.optimizer > 0.0 && epoch.world_size >= fewest_ranks {
                    sum.add(&epoch.phases, 1.0);
                }
            }
            (sum.optimizer > 0.0).then_some(Self {
                compute: sum.forward_backward + sum.optimizer,
                all_reduce: sum.allreduce_wait,
                data_wait: sum.data_wait,
                scaling_efficiency: None,
            })
        };
        Some(Self {
            scaling_efficiency: sum(2).map(|shared| shared.compute / shared.total()),
            ..sum(1)?
        })
    }

    pub fn total(&self) -> f64 {
        self.compute + self.all_reduce + self.data_wait
    }
}

/// Formats the times as one line. Those of a single worker have no all-reduce and no scaling efficiency.
impl fmt::Display for StepTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [compute, all_reduce, data_wait] =
            [self.compute, self.all_reduce, self.data_wait].map(duration);
        match self.scaling_efficiency {
            None => write!(f, "compute {compute}, data wait {data_wait}"),
            Some(efficiency) => write!(
                f,
                "compute {compute}, all-reduce {all_reduce}, data wait {data_wait}: estimated scaling \
                 efficiency {:.0}%",
                100.0 * efficiency
            ),
        }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// Returns an epoch with these seconds of compute, all-reduce and data wait, and a long validation.
    pub(crate) fn epoch(world_size: u32, seconds: [f64; 3]) -> FinishedEpoch {
        let [compute, allreduce_wait, data_wait] = seconds;
        FinishedEpoch {
            world_size,
            phases: Phases {
                data_wait,
                forward_backward: 0.75 * compute,
                allreduce_wait,
                optimizer: 0.25 * compute,
                validation: 100.0,
            },
            ..FinishedEpoch::default()
        }
    }

    fn line(epochs: &[FinishedEpoch]) -> Option<String> {
        StepTime::of(epochs).map(|time| time.to_string())
    }

    #[test]
    fn the_efficiency_is_the_share_of_compute_in_epochs_with_several_ranks() {
        let alone = epoch(1, [20.0, 0.0, 1.0]);
        let epochs = [epoch(8, [4.0, 5.0, 1.0]), epoch(7, [26.0, 3.0, 1.0]), alone];
        assert_eq!(
            line(&epochs).unwrap(),
            "compute 50 s, all-reduce 8.0 s, data wait 3.0 s: estimated scaling efficiency 75%"
        );
        assert_eq!(line(&epochs[2..]).unwrap(), "compute 20 s, data wait 1.0 s");
    }

    #[test]
    fn epochs_without_updates_are_left_out() {
        let mut probe = epoch(2, [4.0, 0.0, 0.0]);
        probe.phases.optimizer = 0.0;
        let epochs = [probe, epoch(2, [0.0; 3]), epoch(2, [4.0, 4.0, 0.0])];
        assert_eq!(line(&epochs[..2]), None);
        assert_eq!(line(&epochs), line(&epochs[2..]));
    }
}
