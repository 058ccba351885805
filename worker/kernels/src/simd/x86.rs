//! AVX2 and AVX-512.

use std::arch::x86_64::*;

use pulp::cast;
use pulp::x86::{V3, V4};

use super::{Available, Bf16, Floats, Isa};

#[derive(Clone, Copy)]
pub(crate) struct Avx2(V3);

/// With `BF16`, the processor also has AVX512-BF16.
#[derive(Clone, Copy)]
pub(crate) struct Avx512<const BF16: bool>(V4);

/// Returns the best instruction set within a `limit` of `default` or `avx2`. Any other is no limit.
pub(super) fn best(limit: &str) -> Available {
    match (limit, V3::try_new(), V4::try_new()) {
        ("default", ..) | (_, None, _) => Available::Portable,
        ("avx2", Some(simd), _) | (_, Some(simd), None) => Available::Avx2(Avx2(simd)),
        (.., Some(simd)) => {
            let bf16 = is_x86_feature_detected!("avx512bf16").then_some(Avx512(simd));
            Available::Avx512(Avx512(simd), bf16)
        }
    }
}

/// Returns whether the processor has AMX-BF16. The standard library cannot detect it yet.
pub(crate) fn has_amx() -> bool {
    static HAS: std::sync::LazyLock<bool> = std::sync::LazyLock::new(|| {
        is_x86_feature_detected!("avx512bf16") && __cpuid_count(7, 0).edx >> 22 & 1 == 1
    });
    *HAS
}

/// Requests the cache line at any address.
#[inline(always)]
pub(crate) fn prefetch<T>(at: *const T) {
    // SAFETY: a prefetch cannot fault, and every x86-64 processor has it.
    unsafe { _mm_prefetch::<_MM_HINT_T1>(at.cast()) }
}

/// Hides a value from the compiler, which in an unrolled loop would compute all offsets in advance, and spill them.
#[inline(always)]
pub(crate) fn opaque(mut value: usize) -> usize {
    // SAFETY: there is no instruction.
    unsafe {
        std::arch::asm!("/* {0} */", inout(reg) value, options(nomem, nostack, preserves_flags))
    };
    value
}

impl Avx2 {
    /// Returns a mask of the first `count` lanes.
    #[inline(always)]
    fn mask(self, count: usize) -> __m256i {
        let count = self.0.avx._mm256_set1_epi32(count.min(Self::LANES) as i32);
        (self.0.avx2)._mm256_cmpgt_epi32(count, cast([0, 1, 2, 3, 4, 5, 6, 7]))
    }
}

impl Isa for Avx2 {
    type Simd = V3;
    const VECTORS: usize = 2;

    #[inline(always)]
    fn simd(self) -> V3 {
        self.0
    }

    #[inline(always)]
    fn run<R>(self, body: impl FnOnce() -> R) -> R {
        #[target_feature(enable = "avx2,fma,bmi1,bmi2,lzcnt,popcnt")]
        fn enabled<R>(body: impl FnOnce() -> R) -> R {
            body()
        }
        // SAFETY: V3 implies these features.
        unsafe { enabled(body) }
    }

    #[inline(always)]
    fn load_part(self, from: &[f32]) -> Floats<Self> {
        // SAFETY: the mask covers only the slice.
        let lanes = unsafe { _mm256_maskload_ps(from.as_ptr(), self.mask(from.len())) };
        Floats::new(self, cast(lanes))
    }

    #[inline(always)]
    fn store_part(self, to: &mut [f32], value: Floats<Self>) {
        // SAFETY: the mask covers only the slice.
        unsafe { _mm256_maskstore_ps(to.as_mut_ptr(), self.mask(to.len()), cast(value.register)) }
    }

    #[inline(always)]
    fn load_bf16(self, from: &[Bf16]) -> Floats<Self> {
        let mut lanes = [0; Self::LANES];
        lanes[..from.len()].copy_from_slice(from);
        Floats::new(self, cast(self.0.avx2._mm256_cvtepu16_epi32(cast(lanes)))).shift_left(16)
    }

    #[inline(always)]
    fn store_bf16(self, to: &mut [Bf16], value: Floats<Self>) {
        let [low, high]: [__m128i; 2] = cast(value.shift_right(16).register);
        let lanes: [Bf16; Self::LANES] = cast(self.0.sse4_1._mm_packus_epi32(low, high));
        to.copy_from_slice(&lanes[..to.len()]);
    }

    #[inline(always)]
    fn interleave(self, a: Floats<Self>, b: Floats<Self>) -> [Floats<Self>; 2] {
        let (avx, a, b) = (self.0.avx, cast(a.register), cast(b.register));
        let (low, high) = (avx._mm256_unpacklo_ps(a, b), avx._mm256_unpackhi_ps(a, b));
        [
            Floats::new(self, cast(avx._mm256_permute2f128_ps::<0x20>(low, high))),
            Floats::new(self, cast(avx._mm256_permute2f128_ps::<0x31>(low, high))),
        ]
    }

    #[inline(always)]
    fn max(self, a: Floats<Self>, b: Floats<Self>) -> Floats<Self> {
        Floats::new(self, self.0.max_f32x8(a.register, b.register))
    }

    #[inline(always)]
    fn min(self, a: Floats<Self>, b: Floats<Self>) -> Floats<Self> {
        Floats::new(self, self.0.min_f32x8(a.register, b.register))
    }
}

impl Avx512<false> {
    pub(crate) fn avx2(self) -> Avx2 {
        Avx2(*self.0)
    }
}

/// Returns a mask of the first `count` lanes.
#[inline(always)]
fn mask(count: usize) -> __mmask16 {
    ((1_u32 << count.min(16)) - 1) as __mmask16
}

impl<const BF16: bool> Isa for Avx512<BF16> {
    type Simd = V4;
    const VECTORS: usize = 4;

    #[inline(always)]
    fn simd(self) -> V4 {
        self.0
    }

    #[inline(always)]
    fn run<R>(self, body: impl FnOnce() -> R) -> R {
        #[target_feature(
            enable = "avx512f,avx512bw,avx512cd,avx512dq,avx512vl,bmi1,bmi2,lzcnt,popcnt"
        )]
        fn enabled<R>(body: impl FnOnce() -> R) -> R {
            body()
        }
        #[target_feature(
            enable = "avx512f,avx512bw,avx512cd,avx512dq,avx512vl,bmi1,bmi2,lzcnt,popcnt"
        )]
        #[target_feature(enable = "avx512bf16")]
        fn enabled_with_bf16<R>(body: impl FnOnce() -> R) -> R {
            body()
        }
        // SAFETY: V4 implies these features, and `best` has detected AVX512-BF16.
        unsafe {
            if BF16 {
                enabled_with_bf16(body)
            } else {
                enabled(body)
            }
        }
    }

    #[inline(always)]
    fn load_part(self, from: &[f32]) -> Floats<Self> {
        // SAFETY: the mask covers only the slice.
        let lanes = unsafe { _mm512_maskz_loadu_ps(mask(from.len()), from.as_ptr()) };
        Floats::new(self, cast(lanes))
    }

    #[inline(always)]
    fn store_part(self, to: &mut [f32], value: Floats<Self>) {
        // SAFETY: the mask covers only the slice.
        unsafe { _mm512_mask_storeu_ps(to.as_mut_ptr(), mask(to.len()), cast(value.register)) }
    }

    #[inline(always)]
    fn load_bf16(self, from: &[Bf16]) -> Floats<Self> {
        // SAFETY: the mask covers only the slice.
        let lanes = unsafe { _mm256_maskz_loadu_epi16(mask(from.len()), from.as_ptr().cast()) };
        Floats::new(self, cast(self.0.avx512f._mm512_cvtepu16_epi32(lanes))).shift_left(16)
    }

    #[inline(always)]
    fn store_bf16(self, to: &mut [Bf16], value: Floats<Self>) {
        let lanes = (self.0.avx512f)._mm512_cvtepi32_epi16(cast(value.shift_right(16).register));
        // SAFETY: the mask covers only the slice.
        unsafe { _mm256_mask_storeu_epi16(to.as_mut_ptr().cast(), mask(to.len()), lanes) }
    }

    #[inline(always)]
    fn interleave(self, a: Floats<Self>, b: Floats<Self>) -> [Floats<Self>; 2] {
        let (avx, a, b) = (self.0.avx512f, cast(a.register), cast(b.register));
        let low = cast([0, 16, 1, 17, 2, 18, 3, 19, 4, 20, 5, 21, 6, 22, 7, 23]);
        let high = avx._mm512_add_epi32(low, avx._mm512_set1_epi32(8));
        [
            Floats::new(self, cast(avx._mm512_permutex2var_ps(a, low, b))),
            Floats::new(self, cast(avx._mm512_permutex2var_ps(a, high, b))),
        ]
    }

    #[inline(always)]
    fn max(self, a: Floats<Self>, b: Floats<Self>) -> Floats<Self> {
        Floats::new(self, self.0.max_f32x16(a.register, b.register))
    }

    #[inline(always)]
    fn min(self, a: Floats<Self>, b: Floats<Self>) -> Floats<Self> {
        Floats::new(self, self.0.min_f32x16(a.register, b.register))
    }

    #[inline(always)]
    fn dot_bf16(self, sum: Floats<Self>, a: Floats<Self>, b: Floats<Self>) -> Floats<Self> {
        const { assert!(BF16) };
        // SAFETY: `best` has detected AVX512-BF16, and any bits are pairs of bfloat16 values.
        let sum = unsafe {
            let [a, b] =
                std::mem::transmute::<[pulp::f32x16; 2], [__m512bh; 2]>([a.register, b.register]);
            _mm512_dpbf16_ps(cast(sum.register), a, b)
        };
        Floats::new(self, cast(sum))
    }
}
