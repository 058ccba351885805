//! The types in which activations are stored and multiplied. Everything else is computed in float32.

use pulp::bytemuck::Pod;

use super::floats::Register;
use super::{Floats, Isa};

/// The bits of a bfloat16.
pub(crate) type Bf16 = u16;

/// The unit of a matrix product's operands: one float32, or the bits of two bfloat16 values that follow each other in
/// the sum.
pub(crate) type Word = f32;

pub(crate) trait Element: Pod + Send + Sync {
    const KIND: tch::Kind;
    /// The elements in one [`Word`].
    const PER_WORD: usize = size_of::<Word>() / size_of::<Self>();

    fn to_float(self) -> f32;

    /// Loads exactly one vector.
    fn load<S: Isa>(isa: S, from: &[Self]) -> Floats<S>;
    fn load_part<S: Isa>(isa: S, from: &[Self]) -> Floats<S>;
    /// Stores exactly one vector.
    fn store<S: Isa>(isa: S, to: &mut [Self], value: Floats<S>);
    fn store_part<S: Isa>(isa: S, to: &mut [Self], value: Floats<S>);

    /// Returns the words of two consecutive terms of a sum. A word of float32 has only the first.
    fn words<S: Isa>(first: Floats<S>, second: Floats<S>) -> Floats<S>;

    /// Adds the products of the terms in the words `a` and `b` to `sum`.
    fn dot<S: Isa>(isa: S, sum: Floats<S>, a: Floats<S>, b: Floats<S>) -> Floats<S>;
}

impl Element for f32 {
    const KIND: tch::Kind = tch::Kind::Float;

    #[inline(always)]
    fn to_float(self) -> f32 {
        self
    }

    #[inline(always)]
    fn load<S: Isa>(isa: S, from: &[Self]) -> Floats<S> {
        assert!(from.len() == S::LANES);
        // SAFETY: a register is `LANES` floats.
        let register = unsafe { from.as_ptr().cast::<Register<S>>().read_unaligned() };
        Floats::new(isa, register)
    }

    #[inline(always)]
    fn load_part<S: Isa>(isa: S, from: &[Self]) -> Floats<S> {
        isa.load_part(from)
    }

    #[inline(always)]
    fn store<S: Isa>(_: S, to: &mut [Self], value: Floats<S>) {
        assert!(to.len() == S::LANES);
        let to = to.as_mut_ptr().cast::<Register<S>>();
        // SAFETY: a register is `LANES` floats.
        unsafe { to.write_unaligned(value.register) }
    }

    #[inline(always)]
    fn store_part<S: Isa>(isa: S, to: &mut [Self], value: Floats<S>) {
        isa.store_part(to, value);
    }

    #[inline(always)]
    fn words<S: Isa>(first: Floats<S>, _: Floats<S>) -> Floats<S> {
        first
    }

    #[inline(always)]
    fn dot<S: Isa>(_: S, sum: Floats<S>, a: Floats<S>, b: Floats<S>) -> Floats<S> {
        a.mul_add(b, sum)
    }
}

impl Element for Bf16 {
    const KIND: tch::Kind = tch::Kind::BFloat16;

    #[inline(always)]
    fn to_float(self) -> f32 {
        f32::from_bits(u32::from(self) << 16)
    }

    #[inline(always)]
    fn load<S: Isa>(isa: S, from: &[Self]) -> Floats<S> {
        isa.load_bf16(from)
    }

    #[inline(always)]
    fn load_part<S: Isa>(isa: S, from: &[Self]) -> Floats<S> {
        isa.load_bf16(from)
    }

    #[inline(always)]
    fn store<S: Isa>(isa: S, to: &mut [Self], value: Floats<S>) {
        isa.store_bf16(to, value.round_to_bf16());
    }

    #[inline(always)]
    fn store_part<S: Isa>(isa: S, to: &mut [Self], value: Floats<S>) {
        Self::store(isa, to, value);
    }

    #[inline(always)]
    fn words<S: Isa>(first: Floats<S>, second: Floats<S>) -> Floats<S> {
        let low = first.round_to_bf16().shift_right(16);
        low.or(second.round_to_bf16().upper_half())
    }

    #[inline(always)]
    fn dot<S: Isa>(isa: S, sum: Floats<S>, a: Floats<S>, b: Floats<S>) -> Floats<S> {
        isa.dot_bf16(sum, a, b)
    }
}
