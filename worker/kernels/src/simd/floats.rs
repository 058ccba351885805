//! A vector of floats with operators.

use std::ops::{Add, Div, Mul, Sub};

use pulp::Simd;

use super::Isa;

pub(super) type Register<S> = <<S as Isa>::Simd as Simd>::f32s;
type Bits<S> = <<S as Isa>::Simd as Simd>::u32s;

#[derive(Clone, Copy)]
pub(crate) struct Floats<S: Isa> {
    isa: S,
    pub(super) register: Register<S>,
}

/// A vector, or a number that stands for all its lanes.
pub(crate) trait Operand<S: Isa> {
    fn vector(self, isa: S) -> Floats<S>;
}

impl<S: Isa> Operand<S> for f32 {
    #[inline(always)]
    fn vector(self, isa: S) -> Floats<S> {
        isa.splat(self)
    }
}

impl<S: Isa> Operand<S> for Floats<S> {
    #[inline(always)]
    fn vector(self, _: S) -> Self {
        self
    }
}

macro_rules! operator {
    ($trait:ident, $method:ident, $simd:ident) => {
        impl<S: Isa, T: Operand<S>> $trait<T> for Floats<S> {
            type Output = Self;

            #[inline(always)]
            fn $method(self, other: T) -> Self {
                self.with(self.simd().$simd(self.register, self.register_of(other)))
            }
        }
    };
}

operator!(Add, add, add_f32s);
operator!(Sub, sub, sub_f32s);
operator!(Mul, mul, mul_f32s);
operator!(Div, div, div_f32s);

impl<S: Isa> Floats<S> {
    #[inline(always)]
    pub(super) fn new(isa: S, register: Register<S>) -> Self {
        Self { isa, register }
    }

    #[inline(always)]
    pub(crate) fn splat(self, value: f32) -> Self {
        self.isa.splat(value)
    }

    /// Returns `self * factor + addend`, rounded once where the processor can.
    #[inline(always)]
    pub(crate) fn mul_add(self, factor: impl Operand<S>, addend: impl Operand<S>) -> Self {
        let (factor, addend) = (self.register_of(factor), self.register_of(addend));
        self.with(self.simd().mul_add_e_f32s(self.register, factor, addend))
    }

    #[inline(always)]
    pub(crate) fn abs(self) -> Self {
        self.with_bits(self.simd().and_u32s(self.bits(), self.word(u32::MAX >> 1)))
    }

    /// Raises the lanes to `low`. NaN stays.
    #[inline(always)]
    pub(crate) fn at_least(self, low: impl Operand<S>) -> Self {
        self.isa.max(low.vector(self.isa), self)
    }

    /// Lowers the lanes to `high`. NaN stays.
    #[inline(always)]
    pub(crate) fn at_most(self, high: f32) -> Self {
        self.isa.min(self.splat(high), self)
    }

    /// Returns `if self < limit { then } else { otherwise }` for each lane.
    #[inline(always)]
    pub(crate) fn if_less(
        self,
        limit: impl Operand<S>,
        then: impl Operand<S>,
        otherwise: impl Operand<S>,
    ) -> Self {
        let mask = (self.simd()).less_than_f32s(self.register, self.register_of(limit));
        self.select(mask, then, otherwise)
    }

    /// Returns `if self <= limit { then } else { otherwise }` for each lane.
    #[inline(always)]
    pub(crate) fn if_at_most(
        self,
        limit: impl Operand<S>,
        then: impl Operand<S>,
        otherwise: impl Operand<S>,
    ) -> Self {
        let mask = (self.simd()).less_than_or_equal_f32s(self.register, self.register_of(limit));
        self.select(mask, then, otherwise)
    }

    /// Returns `if self == other { then } else { otherwise }` for each lane.
    #[inline(always)]
    pub(crate) fn if_equal(
        self,
        other: impl Operand<S>,
        then: impl Operand<S>,
        otherwise: impl Operand<S>,
    ) -> Self {
        let mask = (self.simd()).equal_f32s(self.register, self.register_of(other));
        self.select(mask, then, otherwise)
    }

    #[inline(always)]
    pub(crate) fn sum(self) -> f32 {
        self.simd().reduce_sum_f32s(self.register)
    }

    #[inline(always)]
    pub(crate) fn largest(self) -> f32 {
        self.simd().reduce_max_f32s(self.register)
    }

    /// Shifts the bits of each lane.
    #[inline(always)]
    pub(crate) fn shift_left(self, count: u32) -> Self {
        self.with_bits((self.simd()).wrapping_dyn_shl_u32s(self.bits(), self.word(count)))
    }

    #[inline(always)]
    pub(super) fn shift_right(self, count: u32) -> Self {
        self.with_bits((self.simd()).wrapping_dyn_shr_u32s(self.bits(), self.word(count)))
    }

    /// Clears the lower 16 bits of each lane.
    #[inline(always)]
    pub(super) fn upper_half(self) -> Self {
        self.with_bits(self.simd().and_u32s(self.bits(), self.word(0xffff_0000)))
    }

    #[inline(always)]
    pub(crate) fn or(self, other: Self) -> Self {
        self.with_bits(self.simd().or_u32s(self.bits(), other.bits()))
    }

    /// Makes the upper half of each lane the nearest bfloat16, with ties to even. NaN is handled apart, because the
    /// carry could turn it into a number.
    #[inline(always)]
    pub(super) fn round_to_bf16(self) -> Self {
        let simd = self.simd();
        let odd = simd.and_u32s(self.shift_right(16).bits(), self.word(1));
        let rounded = simd.add_u32s(self.bits(), simd.add_u32s(odd, self.word(0x7fff)));
        self.if_equal(self, self.with_bits(rounded), f32::NAN)
    }

    #[inline(always)]
    fn select(
        self,
        mask: <S::Simd as Simd>::m32s,
        then: impl Operand<S>,
        otherwise: impl Operand<S>,
    ) -> Self {
        let (then, otherwise) = (self.register_of(then), self.register_of(otherwise));
        self.with(self.simd().select_f32s(mask, then, otherwise))
    }

    #[inline(always)]
    fn simd(self) -> S::Simd {
        self.isa.simd()
    }

    #[inline(always)]
    fn register_of(self, operand: impl Operand<S>) -> Register<S> {
        operand.vector(self.isa).register
    }

    #[inline(always)]
    fn with(self, register: Register<S>) -> Self {
        Self::new(self.isa, register)
    }

    #[inline(always)]
    fn bits(self) -> Bits<S> {
        self.simd().transmute_u32s_f32s(self.register)
    }

    #[inline(always)]
    fn with_bits(self, bits: Bits<S>) -> Self {
        self.with(self.simd().transmute_f32s_u32s(bits))
    }

    #[inline(always)]
    fn word(self, bits: u32) -> Bits<S> {
        self.simd().splat_u32s(bits)
    }
}
