//! Random numbers for the demo images. A seed gives the same numbers on every machine.

use protocol::SplitMix64;

/// The random number generator of one demo image.
#[derive(Debug)]
pub(super) struct Random(SplitMix64);

impl Random {
    pub(super) fn new(seed: u64) -> Self {
        Self(SplitMix64::new(seed))
    }

    /// Returns a uniform sample from `[low, high)`.
    pub(super) fn between(&mut self, low: f32, high: f32) -> f32 {
        // 24 bits fill an f32's mantissa exactly.
        low + (high - low) * ((self.0.next_u64() >> 40) as f32 / (1u32 << 24) as f32)
    }

    /// Returns `true` with the given probability.
    pub(super) fn chance(&mut self, probability: f32) -> bool {
        self.between(0.0, 1.0) < probability
    }

    /// Returns `(cos, sin)` of a random angle between -22.6° and 22.6°, computed from the half-angle tangent
    /// t as (1 - t²) / (1 + t²) and 2t / (1 + t²). Unlike division, `sin` and `cos` differ between C
    /// libraries in the last bit.
    pub(super) fn tilt(&mut self) -> (f32, f32) {
        let t = self.between(-0.2, 0.2);
        let square = t * t;
        ((1.0 - square) / (1.0 + square), 2.0 * t / (1.0 + square))
    }

    /// Returns an approximately standard normal sample: the sum of three uniform samples.
    pub(super) fn bell(&mut self) -> f32 {
        let bits = self.0.next_u64();
        let part = |shift: u32| ((bits >> shift) & 0xFFFF) as f32 / 32768.0 - 1.0;
        part(0) + part(16) + part(32)
    }
}
