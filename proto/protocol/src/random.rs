//! The seeded random number generator for splits, shuffling, augmentation and weight initialization. Its
//! output is the same on every machine and in every version. It is not cryptographically secure.

/// SplitMix64 (Steele, Lea, Flood: "Fast splittable pseudorandom number generators", 2014).
#[derive(Debug, Clone)]
pub struct SplitMix64(u64);

impl SplitMix64 {
    pub fn new(seed: u64) -> Self {
        Self(seed)
    }

    /// Creates a generator whose stream depends on all `keys` and on their order.
    pub fn keyed(keys: &[u64]) -> Self {
        let mut state = Self(0);
        for key in keys {
            state.0 = state.next_u64() ^ key;
        }
        state
    }

    #[inline]
    pub fn next_u64(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        z ^ (z >> 31)
    }

    /// Returns a uniform number below `bound`, which must not be 0. Rejection sampling avoids modulo bias.
    pub fn below(&mut self, bound: u64) -> u64 {
        let tail = u64::MAX - u64::MAX % bound;
        loop {
            let candidate = self.next_u64();
            if candidate < tail {
                return candidate % bound;
            }
        }
    }

    /// Shuffles `items` in place with the Fisher–Yates algorithm.
    pub fn shuffle<T>(&mut self, items: &mut [T]) {
        for last in (1..items.len()).rev() {
            let other = self.below(last as u64 + 1) as usize;
            items.swap(last, other);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stream_is_the_published_one() {
        // The first outputs for seed 1234567, as in the public-domain reference implementation.
        let mut random = SplitMix64::new(1_234_567);
        assert_eq!(random.next_u64(), 6_457_827_717_110_365_317);
        assert_eq!(random.next_u64(), 3_203_168_211_198_807_973);
        assert_eq!(random.next_u64(), 9_817_491_932_198_370_423);
    }
}
