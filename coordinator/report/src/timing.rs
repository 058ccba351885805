//! Sums up where the time of a run's training steps went, and compares their speed with that of one worker.

use std::fmt;

use coordinator_core::event::{FinishedEpoch, Phases};

use coordinator_core::words::count;

use crate::words::duration;

/// A throughput below this share of another is clearly lower. The margin covers the noise of the short timing of one
/// worker, whose steps also load no images.
const CLEARLY_SLOWER: f64 = 0.8;
/// The ratio above which two estimates of the speed-up disagree.
const UNCERTAIN: f64 = 1.1;
/// The factor by which a machine's speed is assumed to change at most. A larger gap between the timing and the phases
/// means that compute itself is slower with several ranks, as with too many threads.
const MAX_DRIFT: f64 = 1.5;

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

/// The measured speed of the ranks with which a run has last trained, relative to one worker.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct SpeedUp {
    pub ranks: u32,
    /// The median over the epochs of these ranks.
    pub factor: f64,
    /// Whether the timing gave an impossible speed-up, so that `factor` is only what the phases of the steps allow.
    pub is_upper_bound: bool,
    /// The lowest and the highest estimate of the speed-up, if they are far apart. It is no confidence interval.
    pub range: Option<[f64; 2]>,
    /// A smaller number of workers that was clearly faster than even the highest estimate.
    pub faster_ranks: Option<u32>,
}

impl SpeedUp {
    /// Returns `None` unless the run has timed one worker, and has last trained with several.
    pub fn of(epochs: &[FinishedEpoch]) -> Option<Self> {
        let trained = epochs.iter().filter(|epoch| epoch.phases.optimizer > 0.0);
        let ranks = trained.clone().next_back()?.world_size;
        // Returns the speed-ups of the slowest, the median and the fastest epoch with this many ranks.
        let factors_of = |ranks: u32| {
            let own = trained.clone().filter(|epoch| epoch.world_size == ranks);
            let mut factors = Vec::from_iter(own.filter_map(|epoch| {
                Some(epoch.images_per_second / epoch.one_worker_images_per_second?)
            }));
            factors.sort_by(f64::total_cmp);
            let median = *factors.get(factors.len() / 2)?;
            Some([*factors.first()?, median, *factors.last()?])
        };
        let [lowest, factor, of_fastest] = factors_of(ranks).filter(|_| ranks > 1)?;
        let own = trained.clone().filter(|epoch| epoch.world_size == ranks);
        let useful = own.map(useful_share).fold(0.0, f64::max);
        // This is Amdahl's law for ranks that each compute as fast as one worker alone.
        let upper_bound = f64::from(ranks) * useful;
        if factor > (UNCERTAIN * upper_bound).min(ranks.into()) {
            return Some(Self {
                ranks,
                factor: upper_bound,
                is_upper_bound: true,
                range: None,
                faster_ranks: None,
            });
        }
        // A low speed-up without much waiting suggests that the machine has slowed down since one worker was timed.
        let highest = useful.max(of_fastest).min(MAX_DRIFT * of_fastest);
        let fewer =
            (2..ranks).filter_map(|ranks| factors_of(ranks).map(|[_, median, _]| (ranks, median)));
        let fastest = fewer
            .chain([(1, 1.0)])
            .max_by(|one, other| one.1.total_cmp(&other.1));
        // The first epoch also fills the caches.
        let is_warm = trained.clone().count() > 1;
        // Saving and other load slow some epochs down, and would slow fewer workers down too.
        let faster_ranks = fastest
            .filter(|(_, other)| is_warm && highest < CLEARLY_SLOWER * other)
            .map(|(ranks, _)| ranks);
        Some(Self {
            ranks,
            factor,
            is_upper_bound: false,
            range: (highest > UNCERTAIN * lowest).then_some([lowest, highest]),
            faster_ranks,
        })
    }

    /// Says that fewer workers would be faster, if they would.
    pub fn advice(&self) -> Option<String> {
        let faster = count(self.faster_ranks? as usize, "worker");
        Some(format!(
            "{faster} would train faster than these {}",
            self.ranks
        ))
    }
}

/// Returns the share of an epoch's steps that went neither to waiting nor to the update that every further rank
/// repeats. Ranks that share one worker's processors should reach about this speed-up, and others more.
fn useful_share(epoch: &FinishedEpoch) -> f64 {
    let phases = epoch.phases;
    let useful = phases.forward_backward + phases.optimizer / f64::from(epoch.world_size);
    let waiting = phases.data_wait + phases.allreduce_wait;
    useful / (phases.forward_backward + phases.optimizer + waiting)
}

impl fmt::Display for SpeedUp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_upper_bound {
            return write!(
                f,
                "{} workers train at most {:.2} times as fast as one (the timing of one worker was unreliable)",
                self.ranks, self.factor
            );
        }
        write!(
            f,
            "{} workers train {:.2} times as fast as one",
            self.ranks, self.factor
        )?;
        if let Some([lowest, highest]) = self.range {
            write!(f, " (uncertain: {lowest:.2} to {highest:.2})")?;
        }
        self.advice()
            .map_or(Ok(()), |advice| write!(f, ": {advice}"))
    }
}

/// Formats the times as one line. Those of a single worker have no all-reduce.
impl fmt::Display for StepTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [compute, all_reduce, data_wait] =
            [self.compute, self.all_reduce, self.data_wait].map(duration);
        match self.scaling_efficiency {
            None => write!(f, "compute {compute}, data wait {data_wait}"),
            Some(_) => write!(
                f,
                "compute {compute}, all-reduce {all_reduce}, data wait {data_wait}"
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
            "compute 50 s, all-reduce 8.0 s, data wait 3.0 s"
        );
        let time = StepTime::of(&epochs).unwrap();
        assert_eq!(time.scaling_efficiency, Some(0.75));
        assert_eq!(line(&epochs[2..]).unwrap(), "compute 20 s, data wait 1.0 s");
    }

    #[test]
    fn the_speed_up_is_that_of_the_last_ranks_and_names_fewer_that_were_faster() {
        let timed = |(ranks, images_per_second)| FinishedEpoch {
            images_per_second,
            one_worker_images_per_second: Some(10.0),
            // A slower epoch has waited longer.
            ..epoch(ranks, [images_per_second, 18.0 - images_per_second, 0.0])
        };
        let line = |epochs: &[(u32, f64)]| {
            SpeedUp::of(&Vec::from_iter(epochs.iter().copied().map(timed)))
                .map(|speed_up| speed_up.to_string())
        };
        assert_eq!(
            line(&[(2, 16.5), (2, 18.0), (2, 17.0)]).unwrap(),
            "2 workers train 1.70 times as fast as one"
        );
        assert_eq!(
            line(&[(2, 14.0), (2, 7.0), (2, 6.0)]).unwrap(),
            "2 workers train 0.70 times as fast as one (uncertain: 0.60 to 1.40)",
            "epochs that saving has slowed down are no reason for advice"
        );
        assert!(line(&[(2, 8.5); 2]).unwrap().ends_with("as fast as one"));
        assert!(line(&[(2, 7.0)]).unwrap().ends_with("as fast as one"));
        assert!(
            line(&[(2, 7.0), (2, 7.0)])
                .unwrap()
                .ends_with("1 worker would train faster than these 2")
        );
        assert!(
            line(&[(2, 17.0), (3, 12.0)])
                .unwrap()
                .ends_with("2 workers would train faster than these 3")
        );
        assert_eq!(line(&[(2, 17.0), (1, 10.0)]), None);
        assert_eq!(SpeedUp::of(&[epoch(2, [1.0; 3])]), None);
    }

    #[test]
    fn a_timing_that_the_phases_of_the_steps_contradict_gives_a_range_and_no_advice() {
        let speed_up = |images_per_second, seconds| {
            let timed = || FinishedEpoch {
                images_per_second,
                one_worker_images_per_second: Some(10.0),
                ..epoch(2, seconds)
            };
            SpeedUp::of(&[timed(), timed()]).unwrap()
        };
        let line = speed_up(6.0, [9.6, 0.4, 0.0]).to_string();
        assert!(line.ends_with("as one (uncertain: 0.60 to 0.84)"), "{line}");
        // The advice stays if the ranks wait for the all-reduce or for data, or if the gap exceeds `MAX_DRIFT`.
        assert_eq!(speed_up(6.0, [7.0, 3.0, 0.0]).faster_ranks, Some(1));
        assert_eq!(speed_up(6.0, [7.0, 0.0, 3.0]).faster_ranks, Some(1));
        assert_eq!(speed_up(3.0, [9.6, 0.4, 0.0]).faster_ranks, Some(1));
    }

    #[test]
    fn an_impossible_speed_up_gives_way_to_the_upper_bound() {
        let line = |images_per_second| {
            let timed = FinishedEpoch {
                images_per_second,
                one_worker_images_per_second: Some(10.0),
                ..epoch(2, [9.6, 0.4, 0.0])
            };
            SpeedUp::of(&[timed]).unwrap().to_string()
        };
        assert_eq!(line(18.0), "2 workers train 1.80 times as fast as one");
        assert!(line(19.0).starts_with("2 workers train at most 1.68 times"));
        assert_eq!(line(170.0), line(19.0));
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
