//! Sums up the load of a run's GPUs, and says why they idle.

use std::fmt;

use coordinator_core::event::{FinishedEpoch, GpuSummary, GpuUsage, Phases};

/// The utilization below which a GPU counts as idle.
const IDLE: f64 = 0.5;
/// The seconds of epochs before a verdict. There is one reading per second, and a shorter run has little to gain.
const OBSERVED_SECONDS: f64 = 10.0;

/// Returns the load over the `epochs` that have readings.
pub fn usage(epochs: &[FinishedEpoch]) -> Option<GpuUsage> {
    GpuSummary::from_iter(epochs.iter().filter_map(|epoch| epoch.gpu)).usage()
}

/// What the GPUs wait for in more than half of their time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum IdleGpu {
    Images,
    OtherRanks,
    Launches,
}

impl IdleGpu {
    /// Returns `None` if the GPUs are busy, or if that is not known yet. The first epoch is left out, because it also
    /// fills the caches.
    pub fn of(epochs: &[FinishedEpoch]) -> Option<Self> {
        let warm = epochs.get(1..)?;
        let read = warm.iter().filter(|epoch| epoch.gpu.is_some());
        let seconds: f64 = read.clone().map(|epoch| epoch.seconds).sum();
        if seconds < OBSERVED_SECONDS || usage(warm)?.utilization >= IDLE {
            return None;
        }
        let mut sum = Phases::default();
        read.for_each(|epoch| sum.add(&epoch.phases, 1.0));
        // A wait is the cause if it explains a third of the time, and so most of the idle half.
        let waits = [
            (sum.data_wait, Self::Images),
            (sum.allreduce_wait, Self::OtherRanks),
        ];
        let longest = waits.into_iter().max_by(|a, b| a.0.total_cmp(&b.0));
        let wait = longest.filter(|(waited, _)| *waited >= seconds / 3.0);
        Some(wait.map_or(Self::Launches, |(_, cause)| cause))
    }
}

impl fmt::Display for IdleGpu {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let cause = match self {
            Self::Images => {
                "it waits for images: give the workers more processors, or a --cache-size that holds the data set"
            }
            Self::OtherRanks => {
                "it waits for the other workers: use fewer --workers, or a larger --batch-size"
            }
            Self::Launches => {
                "it gets too little work at a time: a larger --batch-size would fill it"
            }
        };
        write!(f, "the GPU idles over half of the time, because {cause}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::timing::tests::epoch;

    fn verdict(epochs: usize, utilization: f64, seconds: [f64; 3]) -> Option<IdleGpu> {
        let one = FinishedEpoch {
            gpu: Some(GpuUsage {
                utilization,
                ..GpuUsage::default()
            }),
            seconds: seconds.iter().sum(),
            ..epoch(2, seconds)
        };
        IdleGpu::of(&vec![one; epochs])
    }

    #[test]
    fn the_longest_wait_is_the_cause_unless_it_is_short() {
        assert_eq!(verdict(2, 0.2, [2.0, 1.0, 9.0]), Some(IdleGpu::Images));
        assert_eq!(verdict(2, 0.2, [2.0, 6.0, 4.0]), Some(IdleGpu::OtherRanks));
        assert_eq!(verdict(2, 0.2, [10.0, 1.0, 1.0]), Some(IdleGpu::Launches));
    }

    #[test]
    fn a_busy_gpu_a_first_epoch_and_a_short_run_get_no_verdict() {
        assert_eq!(verdict(2, 0.5, [2.0, 1.0, 9.0]), None);
        assert_eq!(verdict(1, 0.2, [2.0, 1.0, 90.0]), None);
        assert_eq!(verdict(4, 0.2, [1.0, 0.0, 2.0]), None);
        assert_eq!(verdict(5, 0.2, [1.0, 0.0, 2.0]), Some(IdleGpu::Images));
        assert_eq!(IdleGpu::of(&vec![epoch(1, [1.0, 0.0, 90.0]); 3]), None);
    }
}
