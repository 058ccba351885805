//! Vectors as arrays, which the compiler maps to SSE2 or NEON.

use pulp::Scalar128b;

use super::{Bf16, Element, Floats, Isa};

#[derive(Clone, Copy)]
pub(crate) struct Portable;

type Lanes = [f32; Portable::LANES];

impl Portable {
    #[inline(always)]
    fn vector(self, lane: impl Fn(usize) -> f32) -> Floats<Self> {
        let lanes: Lanes = std::array::from_fn(lane);
        self.load_whole(&lanes, 0)
    }

    #[inline(always)]
    fn array(self, value: Floats<Self>) -> Lanes {
        pulp::cast(value.register)
    }
}

impl Isa for Portable {
    type Simd = Scalar128b;
    const VECTORS: usize = 2;

    #[inline(always)]
    fn simd(self) -> Self::Simd {
        Scalar128b
    }

    #[inline(always)]
    fn run<R>(self, body: impl FnOnce() -> R) -> R {
        body()
    }

    #[inline(always)]
    fn load_part(self, from: &[f32]) -> Floats<Self> {
        self.vector(|lane| from.get(lane).copied().unwrap_or(0.0))
    }

    #[inline(always)]
    fn store_part(self, to: &mut [f32], value: Floats<Self>) {
        to.copy_from_slice(&self.array(value)[..to.len()]);
    }

    #[inline(always)]
    fn load_bf16(self, from: &[Bf16]) -> Floats<Self> {
        self.vector(|lane| from.get(lane).map_or(0.0, |value| value.to_float()))
    }

    #[inline(always)]
    fn store_bf16(self, to: &mut [Bf16], value: Floats<Self>) {
        for (to, lane) in to.iter_mut().zip(self.array(value)) {
            *to = (lane.to_bits() >> 16) as Bf16;
        }
    }

    #[inline(always)]
    fn interleave(self, a: Floats<Self>, b: Floats<Self>) -> [Floats<Self>; 2] {
        let both = [self.array(a), self.array(b)];
        [0, Self::LANES / 2].map(|half| self.vector(|lane| both[lane % 2][half + lane / 2]))
    }
}

#[cfg(not(target_arch = "x86_64"))]
pub(crate) fn prefetch<T>(_: *const T) {}

#[cfg(not(target_arch = "x86_64"))]
pub(crate) fn has_amx() -> bool {
    false
}

#[cfg(not(target_arch = "x86_64"))]
pub(crate) fn opaque(value: usize) -> usize {
    value
}
