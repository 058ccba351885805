// The matrix product that all convolutions share: a few rows of A times one panel of B, summed in registers.
//
// libtorch's product is not used, because it repacks both operands in each call, which halves its speed on
// matrices small enough for the cache.
#pragma once

#include "activation.h"
#include "kernels.h"
#include "vector.h"

namespace conv {
namespace {

// The rows and vectors of C that fit in the registers: 24 of 32 with AVX-512, and 12 of 16 with AVX2.
constexpr int64_t kRows = 6;
constexpr int64_t kVectors = kLanes == 16 ? 4 : 2;

// C = activation(start + A B + residual), for up to kRows rows and kPanel columns.
struct Product {
  // Each row of A has `segments` segments, `segment_stride` floats apart, of `length` values, `step` apart.
  const float* a[kRows];
  int64_t segments = 1;
  int64_t segment_stride = 0;
  int64_t length;
  int64_t step = 1;
  // B is [segments * length, kPanel].
  const float* b;
  // Memory that a later product needs. One cache line of it is prefetched for each row of B.
  const float* ahead;

  float* c;
  int64_t c_stride = kPanel;
  int64_t rows;
  int64_t columns;
  // Null for zeros, a bias with a stride of 0, or C itself to continue a sum.
  const float* start = nullptr;
  int64_t start_stride = 0;
  // Null, or a matrix with the stride of C.
  const float* residual = nullptr;
  // Only those of `activate_in_registers` are applied.
  Activation activation = Activation::kNone;

  // Continues the sums that are in C.
  void accumulate() {
    start = c;
    start_stride = c_stride;
  }
};

// Computes `Vectors` vectors of each row, from the column `first` on.
template <int Rows, int Vectors>
void multiply(const Product& p, int64_t first) {
  const Lanes last(p.columns - first - (Vectors - 1) * kLanes);
  const auto read = [&](const float* row, int v) {
    return v == Vectors - 1 ? last.load(row + first + v * kLanes) : load(row + first + v * kLanes);
  };
  Floats sums[Rows][Vectors];
  const float* a[Rows];
  UNROLLED for (int r = 0; r < Rows; ++r) {
    a[r] = p.a[r];
    UNROLLED for (int v = 0; v < Vectors; ++v) {
      sums[r][v] = p.start ? read(p.start + r * p.start_stride, v) : Floats{};
      __builtin_prefetch(p.c + r * p.c_stride + first + v * kLanes, 1);
    }
  }
  const float *b = p.b + first, *ahead = p.ahead;
  const int64_t step = p.step;
  for (int64_t segment = 0; segment < p.segments; ++segment) {
    int64_t at = segment * p.segment_stride;
    for (const float* end = b + p.length * kPanel; b != end; b += kPanel, at += step, ahead += 16) {
      __builtin_prefetch(ahead, 0, 2);
      Floats row[Vectors];
      UNROLLED for (int v = 0; v < Vectors; ++v) {
        row[v] = load(b + v * kLanes);
      }
      UNROLLED for (int r = 0; r < Rows; ++r) {
        const Floats factor = splat(a[r][at]);
        UNROLLED for (int v = 0; v < Vectors; ++v) {
          sums[r][v] = multiply_add(factor, row[v], sums[r][v]);
        }
      }
    }
  }
  // Copies, because the compiler must assume that a store changes `p`.
  float* const c = p.c + first;
  const float* const residual = p.residual;
  const int64_t stride = p.c_stride;
  const Activation activation = p.activation;
  UNROLLED for (int r = 0; r < Rows; ++r) {
    if (residual) {
      UNROLLED for (int v = 0; v < Vectors; ++v) {
        sums[r][v] += read(residual + r * stride, v);
      }
    }
    activate_in_registers(activation, sums[r]);
    UNROLLED for (int v = 0; v < Vectors; ++v) {
      float* to = c + r * stride + v * kLanes;
      v == Vectors - 1 ? last.store(to, sums[r][v]) : store(to, sums[r][v]);
    }
  }
}

using Multiply = void(const Product&, int64_t);

// The instances for 1 to kRows rows.
template <int Vectors>
constexpr Multiply* kMultiply[kRows] = {
    multiply<1, Vectors>, multiply<2, Vectors>, multiply<3, Vectors>,
    multiply<4, Vectors>, multiply<5, Vectors>, multiply<6, Vectors>};

// Computes the columns from `first` on, in as few passes as possible.
template <int Vectors = kVectors>
INLINED void multiply_columns(const Product& p, int64_t first = 0) {
  for (; p.columns - first > (Vectors - 1) * kLanes; first += Vectors * kLanes) {
    kMultiply<Vectors>[p.rows - 1](p, first);
  }
  if constexpr (Vectors > 1) {
    multiply_columns<Vectors - 1>(p, first);
  }
}

// Returns how many of `left` rows the next product takes. It avoids a last product of one or two rows, whose
// loads would take longer than its arithmetic.
constexpr int64_t next_rows(int64_t left) {
  return left <= kRows ? left : left < kRows + 3 ? 4 : kRows;
}

} // namespace
} // namespace conv
