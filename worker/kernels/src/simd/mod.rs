//! Vectors of floats, generic over the instruction set. `pulp` provides the arithmetic and the dispatch. [`Isa`] adds
//! what it lacks: fast partial loads, bfloat16, and shuffles.
//!
//! A kernel wraps its loops in [`vectorized!`]. Whatever they call with a vector must be `#[inline(always)]`, closures
//! too, because a function of its own is compiled without the instruction set and is many times slower.

mod element;
mod floats;
mod portable;
#[cfg(target_arch = "x86_64")]
mod x86;

use std::hint::cold_path;
use std::iter::StepBy;
use std::ops::Range;
use std::sync::LazyLock;

use pulp::Simd;

pub(crate) use element::{Bf16, Element, Word};
pub(crate) use floats::Floats;
pub(crate) use portable::Portable;
#[cfg(not(target_arch = "x86_64"))]
pub(crate) use portable::{has_amx, opaque, prefetch};
#[cfg(target_arch = "x86_64")]
pub(crate) use x86::{Avx2, Avx512, has_amx, opaque, prefetch};

/// The lanes of the widest vector.
pub(crate) const MOST_LANES: usize = 16;
/// The bytes of a cache line.
pub(crate) const LINE: usize = 64;

/// An instruction set. A value is the proof that this processor supports it.
pub(crate) trait Isa: Copy + Send + Sync {
    type Simd: Simd;
    const LANES: usize = Self::Simd::F32_LANES;
    /// The vectors in each row of a matrix product's registers.
    const VECTORS: usize;
    /// The columns of a panel of a packed matrix.
    const PANEL: usize = Self::VECTORS * Self::LANES;

    fn simd(self) -> Self::Simd;

    /// Runs `body`, which must be inlined, with this instruction set enabled.
    fn run<R>(self, body: impl FnOnce() -> R) -> R;

    /// Loads fewer values than a vector has. The other lanes are zero.
    fn load_part(self, from: &[f32]) -> Floats<Self>;

    /// Stores the first lanes.
    fn store_part(self, to: &mut [f32], value: Floats<Self>);

    /// Loads at most one vector of bfloat16 values. The other lanes are zero.
    fn load_bf16(self, from: &[Bf16]) -> Floats<Self>;

    /// Stores the upper halves of the first lanes.
    fn store_bf16(self, to: &mut [Bf16], value: Floats<Self>);

    /// Returns `[a0, b0, a1, b1, …]` as two vectors.
    fn interleave(self, a: Floats<Self>, b: Floats<Self>) -> [Floats<Self>; 2];

    /// Returns `if a > b { a } else { b }`, which keeps a NaN in `b`.
    #[inline(always)]
    fn max(self, a: Floats<Self>, b: Floats<Self>) -> Floats<Self> {
        b.if_less(a, a, b)
    }

    /// Returns `if a < b { a } else { b }`, which keeps a NaN in `b`.
    #[inline(always)]
    fn min(self, a: Floats<Self>, b: Floats<Self>) -> Floats<Self> {
        a.if_less(b, a, b)
    }

    /// Adds the two products of each pair of bfloat16 values to `sum`. This is a model of the instruction VDPBF16PS,
    /// which differs only in that it treats subnormal numbers as zeros.
    #[inline(always)]
    fn dot_bf16(self, sum: Floats<Self>, a: Floats<Self>, b: Floats<Self>) -> Floats<Self> {
        let sum = a.upper_half().mul_add(b.upper_half(), sum);
        a.shift_left(16).mul_add(b.shift_left(16), sum)
    }

    #[inline(always)]
    fn splat(self, value: f32) -> Floats<Self> {
        Floats::new(self, self.simd().splat_f32s(value))
    }

    #[inline(always)]
    fn lanes(self) -> usize {
        Self::LANES
    }

    /// Returns the start of each vector among `count` values.
    #[inline(always)]
    fn vectors(self, count: usize) -> StepBy<Range<usize>> {
        (0..count).step_by(Self::LANES)
    }

    /// Loads the vector that starts at `at`, with zeros for the lanes beyond the slice, or `None` if all are beyond it.
    #[inline(always)]
    fn try_load<E: Element>(self, from: &[E], at: usize) -> Option<Floats<Self>> {
        if at < from.len().saturating_sub(Self::LANES - 1) {
            // SAFETY: the condition implies that `at + LANES <= from.len()`.
            let whole = unsafe { from.get_unchecked(at..at + Self::LANES) };
            Some(E::load(self, whole))
        } else if at < from.len() {
            cold_path();
            Some(E::load_part(self, &from[at..]))
        } else {
            None
        }
    }

    /// Loads the vector that starts at `at`. Lanes beyond the slice are zero, so an empty slice stands for zeros.
    #[inline(always)]
    fn load<E: Element>(self, from: &[E], at: usize) -> Floats<Self> {
        match self.try_load(from, at) {
            Some(value) => value,
            None => self.splat(0.0),
        }
    }

    /// Stores the lanes that lie within the slice.
    #[inline(always)]
    fn store<E: Element>(self, to: &mut [E], at: usize, value: Floats<Self>) {
        if at < to.len().saturating_sub(Self::LANES - 1) {
            // SAFETY: the condition implies that `at + LANES <= to.len()`.
            let whole = unsafe { to.get_unchecked_mut(at..at + Self::LANES) };
            E::store(self, whole, value);
        } else if at < to.len() {
            cold_path();
            E::store_part(self, &mut to[at..], value);
        }
    }

    /// Loads from scratch memory, which is padded to whole vectors.
    #[inline(always)]
    fn load_whole<E: Element>(self, from: &[E], at: usize) -> Floats<Self> {
        E::load(self, &from[at..at + Self::LANES])
    }

    /// Stores to scratch memory, which is padded to whole vectors.
    #[inline(always)]
    fn store_whole<E: Element>(self, to: &mut [E], at: usize, value: Floats<Self>) {
        E::store(self, &mut to[at..at + Self::LANES], value);
    }

    /// Adds a vector to the lanes that lie within the slice.
    #[inline(always)]
    fn add_to(self, to: &mut [f32], at: usize, value: Floats<Self>) {
        self.store(to, at, self.load(to, at) + value);
    }
}

/// Compiles a block for the instruction set `$isa`. The block captures by value, so that the compiler can keep its
/// variables in registers.
macro_rules! vectorized {
    ($isa:expr, $body:expr) => {
        $isa.run(
            #[inline(always)]
            move || $body,
        )
    };
}

/// Runs `$body` with the start of each vector among `$count` values. The last, partial vector has its own copy of the body,
/// so the compiler can drop the others' bounds checks on slices of that length.
macro_rules! each_vector {
    ($isa:expr, $count:expr, |$at:ident| $body:block) => {{
        let (count, lanes): (usize, usize) = ($count, $isa.lanes());
        let mut $at = 0;
        while $at < count.saturating_sub(lanes - 1) {
            $body
            $at += lanes;
        }
        if $at < count $body
    }};
}

/// Runs `$body` with the constant `$index` for each value below the constant `$count`, which is at most 21. Values in
/// an array stay in registers only if all indices are constants.
macro_rules! unrolled {
    ($index:ident, $count:expr, $body:block) => {
        const { assert!($count <= 21) };
        unrolled!(@ $index, $count, $body, 0 1 2 3 4 5 6 7 8 9 10 11 12 13 14 15 16 17 18 19 20)
    };
    (@ $index:ident, $count:expr, $body:block, $($value:literal)*) => {
        $(if const { $value < $count } {
            // A literal would make the compiler reject the indices of the copies that never run.
            let $index: usize = std::convert::identity($value);
            $body
        })*
    };
}

/// The instruction sets for which the kernels are compiled.
#[derive(Clone, Copy)]
pub(crate) enum Available {
    /// Only BatchNorm has portable kernels.
    Portable,
    #[cfg(target_arch = "x86_64")]
    Avx2(Avx2),
    /// A processor without AVX512-BF16 uses AVX2 for bfloat16.
    #[cfg(target_arch = "x86_64")]
    Avx512(Avx512<false>, Option<Avx512<true>>),
}

/// Returns the best instruction set that the processor supports and libtorch's `ATEN_CPU_CAPABILITY` allows.
pub(crate) fn available() -> Available {
    static BEST: LazyLock<Available> = LazyLock::new(|| {
        #[cfg(target_arch = "x86_64")]
        return x86::best(&std::env::var("ATEN_CPU_CAPABILITY").unwrap_or_default());
        #[cfg(not(target_arch = "x86_64"))]
        Available::Portable
    });
    *BEST
}

/// Returns the instruction set of the CPU kernels: `baseline`, `avx2` or `avx512`. As in libtorch, it is the best one
/// that the CPU supports and `ATEN_CPU_CAPABILITY` allows.
pub fn instruction_set() -> &'static str {
    match available() {
        Available::Portable => "baseline",
        #[cfg(target_arch = "x86_64")]
        Available::Avx2(_) => "avx2",
        #[cfg(target_arch = "x86_64")]
        Available::Avx512(..) => "avx512",
    }
}

/// Evaluates `$body` with the best instruction set as `$isa`, and with the element type of the dtype `$kind` as `$E`.
/// With `float`, there is no element type. Without `portable`, the caller must have checked that there is one beyond [`Available::Portable`].
macro_rules! dispatch {
    (float, |$isa:ident| $body:expr) => {
        match $crate::simd::available() {
            #[cfg(target_arch = "x86_64")]
            $crate::simd::Available::Avx2($isa) => $body,
            #[cfg(target_arch = "x86_64")]
            $crate::simd::Available::Avx512($isa, _) => $body,
            $crate::simd::Available::Portable => dispatch!(@missing $isa, $body),
        }
    };
    (@missing $isa:ident, $body:expr) => {{
        // The body is checked, but not compiled, so that other architectures see all kernels as used.
        if const { false } {
            let $isa = $crate::simd::Portable;
            $body
        } else {
            unreachable!("this kernel needs AVX2")
        }
    }};
    ($kind:expr, |$isa:ident, $E:ident| $body:expr) => {
        dispatch!(@ $kind, $isa, $E, $body, _ => dispatch!(@missing $isa, dispatch!(@with $isa = $isa, $E = f32, $body)))
    };
    (portable, $kind:expr, |$isa:ident, $E:ident| $body:expr) => {
        dispatch!(
            @ $kind, $isa, $E, $body,
            (_, false) => dispatch!(@with $isa = $crate::simd::Portable, $E = f32, $body),
            (_, true) => dispatch!(@with $isa = $crate::simd::Portable, $E = $crate::simd::Bf16, $body)
        )
    };
    (@with $isa:ident = $value:expr, $E:ident = $element:ty, $body:expr) => {{
        type $E = $element;
        let $isa = $value;
        $body
    }};
    (@ $kind:expr, $isa:ident, $E:ident, $body:expr, $($others:tt)*) => {{
        #[cfg(target_arch = "x86_64")]
        use $crate::simd::{Available::{Avx2, Avx512}, Bf16};
        match ($crate::simd::available(), $kind == tch::Kind::BFloat16) {
            #[cfg(target_arch = "x86_64")]
            (Avx2(isa), false) => dispatch!(@with $isa = isa, $E = f32, $body),
            #[cfg(target_arch = "x86_64")]
            (Avx2(isa), true) => dispatch!(@with $isa = isa, $E = Bf16, $body),
            #[cfg(target_arch = "x86_64")]
            (Avx512(isa, _), false) => dispatch!(@with $isa = isa, $E = f32, $body),
            #[cfg(target_arch = "x86_64")]
            (Avx512(isa, None), true) => dispatch!(@with $isa = isa.avx2(), $E = Bf16, $body),
            #[cfg(target_arch = "x86_64")]
            (Avx512(_, Some(isa)), true) => dispatch!(@with $isa = isa, $E = Bf16, $body),
            $($others)*
        }
    }};
}

pub(crate) use {dispatch, each_vector, unrolled, vectorized};
