//! Random tensors that depend only on a seed, and not on the device or on libtorch's global generator.

use std::f64::consts::TAU;

use protocol::SplitMix64;
use tch::Tensor;

/// A seeded generator of random tensors.
#[derive(Debug)]
pub(super) struct Generator(SplitMix64);

impl Generator {
    pub(super) fn new(seed: u64) -> Self {
        Self(SplitMix64::new(seed))
    }

    /// Returns float32 values uniformly distributed in `(-bound, bound]`.
    pub(super) fn uniform(&mut self, shape: &[i64], bound: f64) -> Tensor {
        let count = shape.iter().product::<i64>() as usize;
        (self.unit(count) * (2.0 * bound) - bound).reshape(shape)
    }

    /// Returns normally distributed float32 values with mean zero (Box, Muller: "A note on the generation of
    /// random normal deviates", 1958). With 24-bit uniforms, the tails reach 5.8 standard deviations.
    pub(super) fn normal(&mut self, shape: &[i64], deviation: f64) -> Tensor {
        let count = shape.iter().product::<i64>();
        let pairs = (count as usize).div_ceil(2);
        let radius = (self.unit(pairs).log() * -2.0).sqrt() * deviation;
        let angle = self.unit(pairs) * TAU;
        let values = Tensor::cat(&[&radius * angle.cos(), &radius * angle.sin()], 0);
        values.narrow(0, 0, count).reshape(shape)
    }

    /// Returns `count` uniform values in `(0, 1]`. Each is a multiple of 2⁻²⁴ and so exact in float32. The
    /// upper 48 bits of one draw yield two values.
    fn unit(&mut self, count: usize) -> Tensor {
        let scaled = |bits: u64| ((bits as i32 & 0xff_ffff) + 1) as f32 / (1 << 24) as f32;
        let mut pairs = vec![[0f32; 2]; count.div_ceil(2)];
        for pair in &mut pairs {
            let bits = self.0.next_u64();
            *pair = [scaled(bits >> 40), scaled(bits >> 16)];
        }
        Tensor::from_slice(&pairs.as_flattened()[..count])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn moments_are_those_asked_for() {
        let normal = Generator::new(3).normal(&[501, 401], 0.5);
        assert!(normal.mean(tch::Kind::Float).double_value(&[]).abs() < 5e-3);
        assert!((normal.std(true).double_value(&[]) - 0.5).abs() < 5e-3);
        let kurtosis = (&normal / 0.5).pow_tensor_scalar(4).mean(tch::Kind::Float);
        assert!((kurtosis.double_value(&[]) - 3.0).abs() < 0.1);
        let uniform = Generator::new(3).uniform(&[100_000], 0.25);
        assert!(uniform.abs().max().double_value(&[]) <= 0.25);
        assert!((uniform.std(true).double_value(&[]) - 0.25 / 3f64.sqrt()).abs() < 2e-3);
    }
}
