//! Load balancing: faster ranks get a larger slice of each global batch.
//!
//! A step takes as long as its slowest rank. During a generation, each rank's compute time and samples are
//! accumulated. At the end of an epoch they determine the slices of the next epoch, if that makes a step
//! clearly shorter. Every generation starts with equal slices, because its ranks may be different workers, or
//! may share their machines differently.

use crate::shard::Shares;

/// The minimum fraction of the step time that new slices must save. Measured speeds are noisy, and every
/// change of the slices changes the order of floating-point summation.
const MIN_GAIN: f64 = 0.1;
/// The largest slice of a rank, as a multiple of an equal slice, which is known to fit in memory.
const MAX_SLICE_FACTOR: usize = 2;
/// The factor by which the speed measurements decay after each epoch.
const DECAY: f64 = 0.5;
/// A step's time is clipped to this multiple of the mean, so that an interruption does not distort the speed.
const MAX_STEP_FACTOR: f64 = 4.0;

/// The current batch slices of a generation, and the measured speeds of its ranks.
#[derive(Debug)]
pub struct Balance {
    enabled: bool,
    shares: Shares,
    ranks: Vec<Speed>,
}

/// The samples and the compute time of one rank, as sums that decay with each epoch.
#[derive(Debug, Clone, Default)]
struct Speed {
    warm: bool,
    samples: f64,
    seconds: f64,
}

#[derive(Debug, Clone, PartialEq)]
pub struct Rebalanced {
    /// The number of samples that each rank gets of a full batch.
    pub samples: Vec<u32>,
    /// The compute time per sample of each rank, in seconds.
    pub seconds_per_sample: Vec<f64>,
    /// The fraction of the step time that the new slices are expected to save, from 0 to 1.
    pub gain: f64,
}

impl Balance {
    pub fn new(enabled: bool) -> Self {
        Self {
            enabled,
            shares: Shares::equal(0),
            ranks: Vec::new(),
        }
    }

    pub fn begin(&mut self, world_size: usize) {
        self.shares = Shares::equal(world_size);
        self.ranks = vec![Speed::default(); world_size];
    }

    pub fn shares(&self) -> &Shares {
        &self.shares
    }

    /// Records that `rank` computed `samples` samples in `seconds`, excluding its wait for other ranks.
    pub fn observe(&mut self, rank: u32, samples: u32, seconds: f64) {
        if let Some(speed) = self.ranks.get_mut(rank as usize) {
            speed.add(samples.into(), seconds);
        }
    }

    /// Recomputes the slices at the end of an epoch. Returns `None` if they stay the same.
    pub fn rebalance(&mut self, global_batch: usize) -> Option<Rebalanced> {
        let times: Option<Vec<f64>> = self.ranks.iter().map(Speed::seconds_per_sample).collect();
        self.ranks.iter_mut().for_each(Speed::decay);
        let times = times.filter(|times| self.enabled && times.len() > 1)?;
        let before = step_seconds(&self.shares.counts(global_batch), &times);
        let samples = fastest(global_batch, &times);
        let gain = 1.0 - step_seconds(&samples, &times) / before;
        if gain.is_nan() || gain < MIN_GAIN {
            return None;
        }
        self.shares = Shares::of_counts(&samples);
        Some(Rebalanced {
            samples,
            seconds_per_sample: times,
            gain,
        })
    }
}

impl Speed {
    fn add(&mut self, samples: f64, seconds: f64) {
        // The first step of a generation includes warm-up work, so it is not measured.
        let warm = std::mem::replace(&mut self.warm, true);
        if !warm || samples == 0.0 || !seconds.is_finite() || seconds <= 0.0 {
            return;
        }
        let longest = match self.seconds_per_sample() {
            Some(mean) => MAX_STEP_FACTOR * mean * samples,
            None => seconds,
        };
        self.samples += samples;
        self.seconds += seconds.min(longest);
    }

    fn seconds_per_sample(&self) -> Option<f64> {
        (self.samples > 0.0).then(|| self.seconds / self.samples)
    }

    fn decay(&mut self) {
        self.samples *= DECAY;
        self.seconds *= DECAY;
    }
}

/// Returns the duration of a step, which is the time of the slowest rank.
fn step_seconds(samples: &[u32], times: &[f64]) -> f64 {
    let ranks = samples.iter().zip(times);
    let ranks = ranks.map(|(samples, seconds)| f64::from(*samples) * seconds);
    ranks.fold(0.0, f64::max)
}

/// Returns the slices that minimize the step time. Each rank gets one sample, if there are enough. Every
/// further sample goes to the rank that would finish it first, and to the lowest rank on a tie.
fn fastest(global_batch: usize, times: &[f64]) -> Vec<u32> {
    let world_size = times.len();
    let most = (MAX_SLICE_FACTOR * global_batch / world_size).max(1) as u32;
    let each = u32::from(global_batch >= world_size);
    let mut samples = vec![each; world_size];
    for _ in each as usize * world_size..global_batch {
        let done = |rank: usize| f64::from(samples[rank] + 1) * times[rank];
        let open = (0..world_size).filter(|rank| samples[*rank] < most);
        if let Some(next) = open.min_by(|a, b| done(*a).total_cmp(&done(*b))) {
            samples[next] += 1;
        }
    }
    samples
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use protocol::SplitMix64;

    use super::*;

    /// Simulates an epoch of `steps` full batches. `times` holds each rank's seconds per sample, which
    /// `noise` perturbs.
    fn epoch(
        balance: &mut Balance,
        batch: usize,
        steps: usize,
        times: &[f64],
        noise: &mut impl FnMut() -> f64,
    ) -> Option<Rebalanced> {
        for _ in 0..steps {
            for (rank, samples) in balance.shares().counts(batch).into_iter().enumerate() {
                let seconds = f64::from(samples) * times[rank] * (1.0 + noise());
                balance.observe(rank as u32, samples, seconds);
            }
        }
        balance.rebalance(batch)
    }

    /// Returns uniform noise between -0.1 and 0.1.
    fn tenth(random: &mut SplitMix64) -> f64 {
        random.below(2001) as f64 / 1e4 - 0.1
    }

    fn begun(world_size: usize) -> Balance {
        let mut balance = Balance::new(true);
        balance.begin(world_size);
        balance
    }

    #[test]
    fn a_rank_at_half_speed_gets_a_third_and_a_step_takes_two_thirds() {
        let mut balance = begun(2);
        let changed = epoch(&mut balance, 128, 2, &[0.01, 0.02], &mut || 0.0).unwrap();
        assert_eq!(changed.samples, [86, 42]);
        assert!((changed.gain - 0.33).abs() < 0.01, "{changed:?}");
        assert_eq!(balance.shares().counts(128), [86, 42]);
        let again = epoch(&mut balance, 128, 2, &[0.01, 0.02], &mut || 0.0);
        assert_eq!(again, None);
        // The slow rank recovers its speed, and the old measurements decay.
        let changed = epoch(&mut balance, 128, 9, &[0.01; 2], &mut || 0.0).unwrap();
        assert!((64..=70).contains(&changed.samples[0]), "{changed:?}");
    }

    #[test]
    fn an_interruption_and_the_first_step_are_no_speed() {
        let mut balance = begun(2);
        for step in 0..40 {
            let hiccup = if step == 0 || step == 20 { 7.0 } else { 0.0 };
            balance.observe(0, 32, 0.2 + hiccup);
            balance.observe(1, 32, 0.2);
        }
        assert_eq!(balance.rebalance(64), None);
    }

    proptest! {
        #[test]
        fn slices_are_the_batch_and_within_bounds(
            batch in 1usize..600, times in prop::collection::vec(1e-5f64..10.0, 2..9),
        ) {
            let samples = fastest(batch, &times);
            prop_assert_eq!(samples.iter().sum::<u32>() as usize, batch);
            let most = (2 * batch / times.len()).max(1) as u32;
            prop_assert!(samples.iter().all(|n| *n <= most), "{:?}", samples);
            prop_assert!(batch < times.len() || samples.iter().all(|n| *n > 0), "{:?}", samples);
            // Moving a sample from the slowest rank to any other rank does not shorten the step.
            let slowest = step_seconds(&samples, &times);
            let better = |rank: usize| {
                samples[rank] < most && f64::from(samples[rank] + 1) * times[rank] < slowest - 1e-12
            };
            let single = |rank: usize| {
                samples[rank] <= 1 && f64::from(samples[rank]) * times[rank] >= slowest - 1e-12
            };
            let ranks = 0..times.len();
            prop_assert!(ranks.clone().any(single) || !ranks.clone().any(better), "{:?}", samples);
        }

        #[test]
        fn equal_ranks_keep_equal_slices(
            world in 2usize..5, batch in 8usize..300, seed: u64, time in 1e-4f64..1.0,
        ) {
            // The worst case: each rank's measurements have a constant bias of up to 5 %.
            let mut random = SplitMix64::keyed(&[seed]);
            let off: Vec<f64> = (0..world).map(|_| time * (1.0 + tenth(&mut random) / 2.0)).collect();
            let mut balance = begun(world);
            for _ in 0..10 {
                prop_assert_eq!(epoch(&mut balance, batch, 4, &off, &mut || 0.0), None);
            }
            prop_assert_eq!(balance.shares(), &Shares::equal(world));
        }

        #[test]
        fn slices_fit_the_speeds_and_change_once_at_most(
            speeds in prop::collection::vec(1u32..4, 2..7), slice in 8usize..64, seed: u64,
        ) {
            let times: Vec<f64> = speeds.iter().map(|speed| 0.01 / f64::from(*speed)).collect();
            let batch = slice * times.len();
            let mut random = SplitMix64::keyed(&[seed]);
            let mut balance = begun(times.len());
            let mut epoch = || {
                let changed = epoch(&mut balance, batch, 16, &times, &mut || tenth(&mut random));
                changed.is_some()
            };
            // If the gain is close to the threshold, the change may come in a later epoch.
            let changes = (0..20).filter(|_| epoch()).count();
            prop_assert!(changes <= 1, "{}", changes);
            let best = step_seconds(&fastest(batch, &times), &times);
            let found = step_seconds(&balance.shares().counts(batch), &times);
            prop_assert!(found < best * 1.15, "{} {}", found, best);
        }
    }
}
