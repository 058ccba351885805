// The vector type of this instruction set, and its loads and stores.
#pragma once

#include <immintrin.h>

#include <cstdint>

// Flags from the environment (CXXFLAGS=-march=native) must not add instructions to a copy.
#if defined(__AVX512F__) != KERNEL_AVX512
#error "this copy of the kernels is compiled for another instruction set than its name says"
#endif

// Loops over registers must be unrolled, and their helpers inlined, or the values would live in memory.
#define UNROLLED _Pragma("GCC unroll 32")
#define INLINED inline __attribute__((always_inline))
#define INLINED_LAMBDA __attribute__((always_inline))

namespace conv {
namespace {

#ifdef __AVX512F__
constexpr int64_t kLanes = 16;
#else
constexpr int64_t kLanes = 8;
#endif

using Floats = float __attribute__((vector_size(kLanes * 4)));
using Ints = int32_t __attribute__((vector_size(kLanes * 4)));

constexpr int64_t least(int64_t a, int64_t b) {
  return a < b ? a : b;
}

constexpr int64_t greatest(int64_t a, int64_t b) {
  return a > b ? a : b;
}

constexpr int64_t ceil_div(int64_t a, int64_t b) {
  return (a + b - 1) / b;
}

INLINED Floats splat(float value) {
  return value - Floats{};
}

INLINED Floats magnitude(Floats x) {
  return (Floats)((Ints)x & 0x7fffffff);
}

INLINED Floats load(const float* from) {
  Floats value;
  __builtin_memcpy(&value, from, sizeof(value));
  return value;
}

INLINED void store(float* to, Floats value) {
  __builtin_memcpy(to, &value, sizeof(value));
}

// Moves a pointer, and hides its value from GCC. In an unrolled loop, GCC would otherwise compute all addresses in
// advance, and spill them to the stack.
template <typename Float>
INLINED void advance(Float*& pointer, int64_t floats) {
  pointer += floats;
  asm volatile("" : "+r"(pointer));
}

// The first `count` lanes of a vector, or all if there are no more. Loading gives zeros in the others.
struct Lanes {
#ifdef __AVX512F__
  __mmask16 mask;

  explicit Lanes(int64_t count) : mask(static_cast<__mmask16>((1u << least(count, kLanes)) - 1)) {}
  INLINED Floats load(const float* from) const {
    return _mm512_maskz_loadu_ps(mask, from);
  }
  INLINED void store(float* to, Floats value) const {
    _mm512_mask_storeu_ps(to, mask, value);
  }
#else
  __m256i mask;
  bool all;

  explicit Lanes(int64_t count)
      : mask((__m256i)(Ints{0, 1, 2, 3, 4, 5, 6, 7} < static_cast<int32_t>(least(count, kLanes)))),
        all(count >= kLanes) {}
  INLINED Floats load(const float* from) const {
    return _mm256_maskload_ps(from, mask);
  }
  // A masked store is slow on AMD's processors without AVX-512.
  INLINED void store(float* to, Floats value) const {
    all ? conv::store(to, value) : _mm256_maskstore_ps(to, mask, value);
  }
#endif
};

// All lanes of a vector, which need no mask.
struct AllLanes {
  INLINED Floats load(const float* from) const {
    return conv::load(from);
  }
  INLINED void store(float* to, Floats value) const {
    conv::store(to, value);
  }
};

// Calls body(lanes) for the first `count` lanes. With AVX2, where a mask costs time, a whole vector gets none.
template <typename Body>
INLINED void with_lanes(int64_t count, Body body) {
  if (kLanes == 8 && __builtin_expect(count >= kLanes, true)) {
    return body(AllLanes{});
  }
  body(Lanes(count));
}

// Calls body(first, lanes) for the vectors that cover `count` values. Only a partial last one is masked.
template <typename Body>
INLINED void each_vector(int64_t count, Body body) {
  int64_t first = 0;
  for (; first + kLanes <= count; first += kLanes) {
    body(first, AllLanes{});
  }
  if (first < count) {
    body(first, Lanes(count - first));
  }
}

constexpr int64_t kLineFloats = 16;

// Prefetches the share of `Positions` consecutive positions of a map that belongs to the vector of channels at `c`. A
// loop over the channels thus prefetches all of them in the order of memory, whereas its own accesses jump too much for
// the processor's prefetcher.
template <int Positions>
INLINED void prefetch_positions(const float* first, int64_t c) {
  UNROLLED for (int64_t at = 0; at < Positions * kLanes; at += kLineFloats) {
    __builtin_prefetch(first + c * Positions + at);
  }
}

// Prefetches for a pass in the order of memory. The processor's prefetcher stops at the end of each page.
INLINED void prefetch_stream(const float* at) {
  __builtin_prefetch(at + 512);
}

// Returns a * b + c, rounded once whatever the compiler's rules for contraction are.
INLINED Floats multiply_add(Floats a, Floats b, Floats c) {
#ifdef __AVX512F__
  return _mm512_fmadd_ps(a, b, c);
#else
  return _mm256_fmadd_ps(a, b, c);
#endif
}

// With AVX2, GCC would compile the conditional expression to a comparison and a blend. VMAXPS and VMINPS return their
// second operand if either is NaN or both are zeros, so `x` must come second.
INLINED Floats at_least(Floats x, float low) {
#ifdef __AVX512F__
  return x < low ? splat(low) : x;
#else
  return _mm256_max_ps(splat(low), x);
#endif
}

INLINED Floats at_most(Floats x, float high) {
#ifdef __AVX512F__
  return x > high ? splat(high) : x;
#else
  return _mm256_min_ps(splat(high), x);
#endif
}

INLINED float sum_of_lanes(Floats value) {
  float parts[kLanes];
  store(parts, value);
  UNROLLED for (int64_t half = kLanes / 2; half > 0; half /= 2) {
    UNROLLED for (int64_t lane = 0; lane < half; ++lane) {
      parts[lane] += parts[lane + half];
    }
  }
  return parts[0];
}

// Transposes a square matrix. Each round interleaves the first half of the rows with the second.
INLINED void transpose(Floats (&rows)[kLanes]) {
  Ints low;
  UNROLLED for (int lane = 0; lane < kLanes; ++lane) {
    low[lane] = lane / 2 + lane % 2 * kLanes;
  }
  UNROLLED for (int64_t round = 1; round < kLanes; round *= 2) {
    Floats next[kLanes];
    UNROLLED for (int64_t row = 0; row < kLanes / 2; ++row) {
      next[2 * row] = __builtin_shuffle(rows[row], rows[row + kLanes / 2], low);
      next[2 * row + 1] = __builtin_shuffle(rows[row], rows[row + kLanes / 2], low + int32_t{kLanes / 2});
    }
    UNROLLED for (int64_t row = 0; row < kLanes; ++row) {
      rows[row] = next[row];
    }
  }
}

} // namespace
} // namespace conv
