//! Random numbers that depend only on a key, and not on other images, the thread or the clock.

use protocol::SplitMix64;

/// The random number generator of one transform, for one sample or step of an epoch.
#[derive(Debug)]
pub(super) struct Random(SplitMix64);

impl Random {
    /// Returns the generator for `transform` at the sample or step `at`.
    pub(super) fn of(seed: u64, epoch: u32, at: u32, transform: &str) -> Self {
        let name = transform.bytes().map(u64::from);
        let key = [seed, epoch.into(), at.into()].into_iter().chain(name);
        Self(key.fold(SplitMix64::new(0), |mut before, part| {
            SplitMix64::new(before.next_u64() ^ part)
        }))
    }

    /// Returns a uniform sample from `[0, 1)`.
    pub(super) fn unit(&mut self) -> f64 {
        // 53 bits fill an f64's mantissa exactly.
        (self.0.next_u64() >> 11) as f64 / (1_u64 << 53) as f64
    }

    /// Returns a uniform sample from `[low, high)`.
    pub(super) fn between(&mut self, low: f64, high: f64) -> f64 {
        low + (high - low) * self.unit()
    }

    /// Returns a uniform integer below `bound`, or 0 if `bound` is 0.
    pub(super) fn below(&mut self, bound: u32) -> u32 {
        ((u128::from(self.0.next_u64()) * u128::from(bound)) >> 64) as u32
    }

    /// Returns `true` with the given probability.
    pub(super) fn chance(&mut self, probability: f64) -> bool {
        self.unit() < probability
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_part_of_the_key_decides() {
        let first = |seed, epoch, at, name| Random::of(seed, epoch, at, name).unit();
        let one = first(1, 2, 3, "flip");
        assert_eq!(one, first(1, 2, 3, "flip"));
        for other in [
            first(2, 2, 3, "flip"),
            first(1, 3, 3, "flip"),
            first(1, 2, 4, "flip"),
            first(1, 3, 2, "flip"),
            first(1, 2, 3, "crop"),
        ] {
            assert_ne!(one, other);
        }
    }

    #[test]
    fn numbers_are_uniform_over_neighbouring_keys() {
        let samples = 40_000;
        let mut tenths = [0_i32; 10];
        for sample in 0..samples {
            let mut random = Random::of(42, 1, sample, "flip");
            tenths[random.below(10) as usize] += 1;
            assert!((2.0..5.0).contains(&random.between(2.0, 5.0)));
        }
        // Five standard deviations: 5 * sqrt(40000 * 0.1 * 0.9) = 300.
        assert!(
            tenths.iter().all(|count| (count - 4_000).abs() < 300),
            "{tenths:?}"
        );
    }
}
