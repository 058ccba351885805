//! Activation functions on vectors. NaN passes all of them, as in libtorch, to stay visible.

use std::f32::consts::LOG2_E;

use crate::simd::{Floats, Isa};

/// The activation functions of `torch.nn` with these names.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[allow(missing_docs, reason = "the names are PyTorch's")]
pub enum Activation {
    Identity,
    Relu,
    Gelu,
    Silu,
    Sigmoid,
    Hardswish,
    Hardsigmoid,
}

/// Compiles a block for the instruction set, once for each of these values of the variable `$activation`. A branch for each
/// vector would take longer than the cheap functions do.
macro_rules! specialized {
    ($isa:expr, $activation:ident, [$($variant:ident),*], $body:block) => {
        match $activation {
            $(Activation::$variant => $crate::simd::vectorized!($isa, {
                let $activation = Activation::$variant;
                $body
            }),)*
            #[allow(unreachable_patterns, reason = "some callers list all variants")]
            other => unreachable!("{other:?} has no kernel"),
        }
    };
}

pub(super) use specialized;

impl Activation {
    /// Returns whether BatchNorm can add a residual before this function.
    #[inline(always)]
    pub(crate) fn takes_residual(self) -> bool {
        matches!(self, Self::Identity | Self::Relu)
    }

    #[inline(always)]
    pub(crate) fn apply<S: Isa>(self, x: Floats<S>) -> Floats<S> {
        match self {
            Self::Identity => x,
            Self::Relu => x.at_least(0.0),
            Self::Gelu => gelu(x),
            Self::Silu => x * sigmoid(x),
            Self::Sigmoid => sigmoid(x),
            Self::Hardswish => x * hardsigmoid(x),
            Self::Hardsigmoid => hardsigmoid(x),
        }
    }

    /// Returns whether [`backward`](Self::backward) supports the function.
    pub(crate) fn has_backward(self) -> bool {
        !matches!(self, Self::Gelu | Self::Sigmoid | Self::Hardsigmoid)
    }

    /// Returns the gradient of the input `x`, given that of the output.
    #[inline(always)]
    pub(crate) fn backward<S: Isa>(self, x: Floats<S>, grad: Floats<S>) -> Floats<S> {
        match self {
            Self::Identity => grad,
            Self::Relu => x.if_at_most(0.0, 0.0, grad),
            Self::Silu => {
                let gate = sigmoid(x);
                grad * (x * gate).mul_add(x.splat(1.0) - gate, gate)
            }
            Self::Hardswish => {
                let slope = x.splat(3.0).if_at_most(x, 1.0, x.mul_add(1.0 / 3.0, 0.5));
                grad * x.if_at_most(-3.0, 0.0, slope)
            }
            Self::Gelu | Self::Sigmoid | Self::Hardsigmoid => unreachable!(),
        }
    }
}

/// Evaluates a polynomial by Horner's rule. The constant coefficient comes first.
#[inline(always)]
fn polynomial<S: Isa, const TERMS: usize>(x: Floats<S>, coefficients: [f32; TERMS]) -> Floats<S> {
    let mut sum = x.splat(coefficients[TERMS - 1]);
    for term in (0..TERMS - 1).rev() {
        sum = sum.mul_add(x, coefficients[term]);
    }
    sum
}

/// Returns 2^x for |x| up to 126, and infinity for 128.
#[inline(always)]
pub(super) fn exp2<S: Isa>(x: Floats<S>) -> Floats<S> {
    // Adding 1.5 · 2^23 rounds to an integer, which is then in the low bits. 127 is the bias of an exponent.
    const ROUND: f32 = 12_582_912.0 + 127.0;
    // A fit on [-0.5, 0.5], with a relative error of 8e-8.
    const FIT: [f32; 6] = [
        1.000_000_1,
        0.693_146_94,
        0.240_221_2,
        0.055_507_43,
        0.009_675_498,
        0.001_326_700_9,
    ];
    let rounded = x + ROUND;
    polynomial(x - (rounded - ROUND), FIT) * rounded.shift_left(23)
}

/// GELU(x) = ReLU(x) - |x| Q(|x|), where Q is the tail of the normal distribution.
#[inline(always)]
fn gelu<S: Isa>(x: Floats<S>) -> Floats<S> {
    // A fit of log2 Q on [0, 6], with which the absolute error of GELU is 1e-7.
    const FIT: [f32; 7] = [
        -0.999_999_1,
        -1.151_145,
        -0.458_934_78,
        -0.053_205_25,
        0.007_953_913,
        -0.000_732_370_65,
        2.904_872_5e-5,
    ];
    let size = x.abs().at_most(6.0);
    x.at_least(0.0) - size * exp2(polynomial(size, FIT))
}

/// Returns GELU and its derivative, which is Q(|x|) - |x| φ(x) for a negative x, and 1 minus that otherwise. Beyond 6,
/// the results are those of ReLU, so that an inactive unit has a gradient of exactly zero.
#[inline(always)]
pub(super) fn gelu_with_slope<S: Isa>(x: Floats<S>) -> [Floats<S>; 2] {
    // Formula 26.2.17 of Abramowitz and Stegun gives Q / φ, so one exponential serves both, with an error in Q of 8e-8.
    const RATIO: [f32; 5] = [
        0.319_381_53,
        -0.356_563_78,
        1.781_477_9,
        -1.821_256,
        1.330_274_5,
    ];
    let size = x.abs().at_most(6.0);
    let t = x.splat(1.0) / size.mul_add(0.231_641_9, 1.0);
    let density = exp2((size * (-0.5 * LOG2_E)).mul_add(size, -1.325_748_1));
    let density = x.splat(6.0).if_at_most(size, 0.0, density);
    let ratio = t * polynomial(t, RATIO);
    let slope = density * (ratio - size);
    [
        x.at_least(0.0) - density * (size * ratio),
        x.if_less(0.0, slope, x.splat(1.0) - slope),
    ]
}

#[inline(always)]
fn sigmoid<S: Isa>(x: Floats<S>) -> Floats<S> {
    x.splat(1.0) / (exp2((x * -LOG2_E).at_least(-100.0).at_most(128.0)) + 1.0)
}

#[inline(always)]
fn hardsigmoid<S: Isa>(x: Floats<S>) -> Floats<S> {
    x.mul_add(1.0 / 6.0, 0.5).at_least(0.0).at_most(1.0)
}
