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
// How many rows ahead C is prefetched. A short product ends before its own cache lines could arrive. The distance is
// tuned only for AVX2, on AMD's Zen 3.
constexpr int64_t kPrefetchRows = kLanes == 16 ? 0 : 2 * kRows;

// C = activation(start + A B + residual), for up to kRows rows and kPanel columns.
struct Product {
  // Each row of A starts `offset` floats after its pointer. It has `segments` segments, `segment_stride` floats apart,
  // of `length` values, `step` apart.
  const float* a[kRows];
  int64_t offset = 0;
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

// Calls body(sum, address, lanes) for each sum, with its place in a matrix whose rows are `stride` floats apart.
// `last` has the lanes of each row's last vector.
template <int Vectors, int Count, typename Pointer, typename Last, typename Body>
INLINED void each_place(Floats (&sums)[Count], Pointer row, int64_t stride, Last last, Body body) {
  UNROLLED for (int index = 0; index < Count; index += Vectors, advance(row, stride)) {
    UNROLLED for (int v = 0; v < Vectors - 1; ++v) {
      body(sums[index + v], row + v * kLanes, AllLanes{});
    }
    body(sums[index + Vectors - 1], row + (Vectors - 1) * kLanes, last);
  }
}

// Computes `Vectors` vectors of each row, from the column `first` on. MobileNetV3 has sums of only 16 terms, for which
// the code around the loop matters, so each condition is tested once for all rows.
template <int Rows, int Vectors>
void multiply(const Product& p, int64_t first) {
  const int64_t last_columns = p.columns - first - (Vectors - 1) * kLanes;
  Floats sums[Rows * Vectors];
  const auto each = [&](auto* matrix, int64_t stride, auto body) INLINED_LAMBDA {
    with_lanes(last_columns, [&](auto lanes) INLINED_LAMBDA {
      each_place<Vectors>(sums, matrix + first, stride, lanes, body);
    });
  };
  UNROLLED for (Floats& sum : sums) {
    sum = Floats{};
  }
  if (p.start) {
    each(p.start, p.start_stride, [](Floats& sum, auto* at, auto lanes) INLINED_LAMBDA { sum = lanes.load(at); });
  }
  const float* a[Rows];
  UNROLLED for (int r = 0; r < Rows; ++r) {
    a[r] = p.a[r];
    UNROLLED for (int64_t column = 0; column < Vectors * kLanes; column += kLineFloats) {
      __builtin_prefetch(p.c + (r + kPrefetchRows) * p.c_stride + first + column, 1);
    }
  }
  const float *b = p.b + first, *ahead = p.ahead;
  const int64_t step = p.step;
  for (int64_t segment = 0; segment < p.segments; ++segment) {
    int64_t at = p.offset + segment * p.segment_stride;
    for (const float* end = b + p.length * kPanel; b != end; b += kPanel, at += step, ahead += 16) {
      __builtin_prefetch(ahead, 0, 2);
      Floats row[Vectors];
      UNROLLED for (int v = 0; v < Vectors; ++v) {
        row[v] = load(b + v * kLanes);
      }
      UNROLLED for (int r = 0; r < Rows; ++r) {
        const Floats factor = splat(a[r][at]);
        UNROLLED for (int v = 0; v < Vectors; ++v) {
          sums[r * Vectors + v] = multiply_add(factor, row[v], sums[r * Vectors + v]);
        }
      }
    }
  }
  if (p.residual) {
    each(p.residual, p.c_stride, [](Floats& sum, auto* at, auto lanes) INLINED_LAMBDA { sum += lanes.load(at); });
  }
  activate_in_registers(p.activation, sums);
  each(p.c, p.c_stride, [](Floats& sum, auto* at, auto lanes) INLINED_LAMBDA { lanes.store(at, sum); });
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
