//! The inverse DCT in AVX2: the "slow integer" one, which is libjpeg's default and Pillow's.
//!
//! The arithmetic follows libjpeg-turbo's SIMD code: 16-bit coefficients, 32-bit sums, and saturation to 16
//! bits between the passes. For any coefficients that an encoder can produce, the result equals that of
//! libjpeg's C code, which CPUs without AVX2 run.

use std::ffi::c_int;

use mozjpeg_sys::{jpeg_component_info, jpeg_decompress_struct};

/// libjpeg's `inverse_DCT_method_ptr`: transforms a block of coefficients into 8 rows of samples, starting at
/// a column.
type InverseDct = unsafe extern "C-unwind" fn(
    &jpeg_decompress_struct,
    &jpeg_component_info,
    *const [i16; 64],
    *const *mut u8,
    u32,
);
/// mozjpeg's `jpeg_idct_method_selector`, called for each component.
type Selector = unsafe extern "C-unwind" fn(
    &jpeg_decompress_struct,
    &jpeg_component_info,
    &mut InverseDct,
    &mut c_int,
);

unsafe extern "C-unwind" {
    // mozjpeg-sys declares it for compression, by mistake.
    fn jpeg_set_idct_method_selector(state: &mut jpeg_decompress_struct, selector: Selector);
}

/// Makes libjpeg use this module's inverse DCT if the CPU supports AVX2.
pub(super) fn install(state: &mut jpeg_decompress_struct) {
    if std::arch::is_x86_feature_detected!("avx2") {
        // SAFETY: mozjpeg defines the function with this signature, and it only stores the pointer.
        unsafe { jpeg_set_idct_method_selector(state, avx2::select) };
    }
}

mod avx2 {
    use std::arch::x86_64::*;

    use super::{InverseDct, c_int, jpeg_component_info, jpeg_decompress_struct};

    /// The number of fractional bits in the constants.
    const CONSTANT_BITS: i32 = 13;
    /// The number of fractional bits in the samples between the two passes.
    const PASS_BITS: i32 = 2;
    /// The bits removed at the end, because each pass scales its output by the square root of 8.
    const SCALE_BITS: i32 = 3;

    /// The fixed-point rotation constants, named as in `jidctint.c`.
    const F_0_298: i16 = 2446;
    const F_0_390: i16 = 3196;
    const F_0_541: i16 = 4433;
    const F_0_765: i16 = 6270;
    const F_0_899: i16 = 7373;
    const F_1_175: i16 = 9633;
    const F_1_501: i16 = 12299;
    const F_1_847: i16 = 15137;
    const F_1_961: i16 = 16069;
    const F_2_053: i16 = 16819;
    const F_2_562: i16 = 20995;
    const F_3_072: i16 = 25172;

    /// The quantisation table for a component without data.
    const NO_QUANTISERS: [u16; 64] = [0; 64];

    pub(super) unsafe extern "C-unwind" fn select(
        _state: &jpeg_decompress_struct,
        _component: &jpeg_component_info,
        method: &mut InverseDct,
        _tables: &mut c_int,
    ) {
        *method = inverse_dct;
    }

    #[target_feature(enable = "avx2")]
    unsafe extern "C-unwind" fn inverse_dct(
        _state: &jpeg_decompress_struct,
        component: &jpeg_component_info,
        coefficients: *const [i16; 64],
        rows: *const *mut u8,
        column: u32,
    ) {
        // SAFETY: libjpeg passes a block of coefficients, a component whose table is null or has been read,
        // and 8 rows with room for 8 samples at the column. Any bit pattern is a valid integer vector.
        // `select` is installed only on CPUs with AVX2.
        unsafe {
            let quantisers = component.quant_table.as_ref();
            let quantisers = quantisers.map_or(&NO_QUANTISERS, |table| &table.quantval);
            let quantisers: *const [u16; 64] = quantisers;
            let block = inverse(
                coefficients.cast::<[__m128i; 8]>().read_unaligned(),
                quantisers.cast::<[__m128i; 8]>().read_unaligned(),
            );
            for (row, samples) in block.into_iter().enumerate() {
                let place = (*rows.add(row)).add(column as usize);
                place.cast::<i64>().write_unaligned(samples);
            }
        }
    }

    /// Dequantises and transforms one block. Each returned number packs one row of eight samples.
    #[target_feature(enable = "avx2")]
    fn inverse(coefficients: [__m128i; 8], quantisers: [__m128i; 8]) -> [i64; 8] {
        let [first, others @ ..] = coefficients;
        let others = others.into_iter().reduce(|a, b| _mm_or_si128(a, b));
        let flat = others.is_none_or(|others| _mm_testz_si128(others, others) == 1);
        let columns = match flat {
            true => spread(_mm_mullo_epi16(first, quantisers[0])),
            false => {
                let mut rows = coefficients;
                for (row, quantisers) in rows.iter_mut().zip(quantisers) {
                    *row = _mm_mullo_epi16(*row, quantisers);
                }
                pass::<{ CONSTANT_BITS - PASS_BITS }>(rows)
            }
        };
        let left = columns.map(|both| _mm256_castsi256_si128(both));
        let right = columns.map(|both| _mm256_extracti128_si256::<1>(both));
        let [[a, b, c, d], [e, f, g, h]] = [left, right];
        let columns = [a, b, c, d, e, f, g, h];
        let [a, b, c, d] = pass::<{ CONSTANT_BITS + PASS_BITS + SCALE_BITS }>(columns);
        let centre = _mm256_set1_epi8(-128);
        let upper = _mm256_add_epi8(_mm256_packs_epi16(a, b), centre);
        let lower = _mm256_add_epi8(_mm256_packs_epi16(c, d), centre);
        [
            _mm256_extract_epi64::<0>(upper),
            _mm256_extract_epi64::<1>(upper),
            _mm256_extract_epi64::<0>(lower),
            _mm256_extract_epi64::<1>(lower),
            _mm256_extract_epi64::<2>(upper),
            _mm256_extract_epi64::<3>(upper),
            _mm256_extract_epi64::<2>(lower),
            _mm256_extract_epi64::<3>(lower),
        ]
    }

    /// A shortcut for [`pass`] when only the first row is non-zero.
    #[target_feature(enable = "avx2")]
    fn spread(first: __m128i) -> [__m256i; 4] {
        let first = _mm_slli_epi16::<PASS_BITS>(first);
        let pairs = pairs(first, first);
        [
            _mm256_shuffle_epi32::<0x00>(pairs),
            _mm256_shuffle_epi32::<0x55>(pairs),
            _mm256_shuffle_epi32::<0xAA>(pairs),
            _mm256_shuffle_epi32::<0xFF>(pairs),
        ]
    }

    /// A one-dimensional inverse DCT of eight columns at once. The result is transposed, in the pairs 0 and
    /// 4, 1 and 5, 2 and 6, 3 and 7. `BITS` fractional bits are rounded off.
    #[target_feature(enable = "avx2")]
    fn pass<const BITS: i32>(rows: [__m128i; 8]) -> [__m256i; 4] {
        let [r0, r1, r2, r3, r4, r5, r6, r7] = rows;
        let add = |a, b| _mm256_add_epi32(a, b);
        let subtract = |a, b| _mm256_sub_epi32(a, b);

        // Even part.
        let half = _mm256_set1_epi32(1 << (BITS - 1));
        let widened = |sum| {
            let wide = _mm256_slli_epi32::<CONSTANT_BITS>(_mm256_cvtepi16_epi32(sum));
            _mm256_add_epi32(wide, half)
        };
        let sum = widened(_mm_add_epi16(r0, r4));
        let difference = widened(_mm_sub_epi16(r0, r4));
        let r26 = pairs(r2, r6);
        let outer = dot(r26, F_0_541 + F_0_765, F_0_541);
        let inner = dot(r26, F_0_541, F_0_541 - F_1_847);
        let (even0, even3) = (add(sum, outer), subtract(sum, outer));
        let (even1, even2) = (add(difference, inner), subtract(difference, inner));

        // Odd part.
        let r37_15 = pairs(_mm_add_epi16(r3, r7), _mm_add_epi16(r1, r5));
        let z3 = dot(r37_15, F_1_175 - F_1_961, F_1_175);
        let z4 = dot(r37_15, F_1_175, F_1_175 - F_0_390);
        let (r71, r53) = (pairs(r7, r1), pairs(r5, r3));
        let odd0 = add(dot(r71, -F_0_899, F_1_501 - F_0_899), z4);
        let odd1 = add(dot(r53, -F_2_562, F_3_072 - F_2_562), z3);
        let odd2 = add(dot(r53, F_2_053 - F_2_562, -F_2_562), z4);
        let odd3 = add(dot(r71, F_0_298 - F_0_899, -F_0_899), z3);

        // Rows i and i + 4, the left half of both before the right.
        let both =
            |a, b| _mm256_packs_epi32(_mm256_srai_epi32::<BITS>(a), _mm256_srai_epi32::<BITS>(b));
        let rows04 = both(add(even0, odd0), subtract(even3, odd3));
        let rows15 = both(add(even1, odd1), subtract(even2, odd2));
        let rows26 = both(add(even2, odd2), subtract(even1, odd1));
        let rows37 = both(add(even3, odd3), subtract(even0, odd0));

        let rows01 = _mm256_unpacklo_epi16(rows04, rows15);
        let rows45 = _mm256_unpackhi_epi16(rows04, rows15);
        let rows23 = _mm256_unpacklo_epi16(rows26, rows37);
        let rows67 = _mm256_unpackhi_epi16(rows26, rows37);
        let upper_left = _mm256_unpacklo_epi32(rows01, rows23);
        let upper_right = _mm256_unpackhi_epi32(rows01, rows23);
        let lower_left = _mm256_unpacklo_epi32(rows45, rows67);
        let lower_right = _mm256_unpackhi_epi32(rows45, rows67);
        [
            _mm256_unpacklo_epi64(upper_left, lower_left),
            _mm256_unpackhi_epi64(upper_left, lower_left),
            _mm256_unpacklo_epi64(upper_right, lower_right),
            _mm256_unpackhi_epi64(upper_right, lower_right),
        ]
    }

    /// Interleaves the values of `a` and `b`.
    #[target_feature(enable = "avx2")]
    fn pairs(a: __m128i, b: __m128i) -> __m256i {
        _mm256_set_m128i(_mm_unpackhi_epi16(a, b), _mm_unpacklo_epi16(a, b))
    }

    /// `x · a + y · b` for each of the `pairs` of x and y.
    #[target_feature(enable = "avx2")]
    fn dot(pairs: __m256i, a: i16, b: i16) -> __m256i {
        let weights = i32::from(b) << 16 | i32::from(a) & 0xFFFF;
        _mm256_madd_epi16(pairs, _mm256_set1_epi32(weights))
    }
}
