// The transforms of Winograd's minimal filtering algorithm F(M, 3), which computes M outputs of a filter with
// three taps in M + 2 multiplications (Lavin and Gray: "Fast algorithms for convolutional neural networks", 2016):
//
//   y = Aᵀ [(G g) ⊙ (Bᵀ d)]
//
// G and A evaluate a polynomial at M + 2 points, and the rows of Bᵀ are the Lagrange polynomials of these
// points. The points are 0, 1, -1, 2, -2 and infinity for M = 4. M = 3 leaves out -2, and M = 2 also 2. Since
// G has no scale factors, tiles of all three sizes share one transformed filter, and can be mixed to cover a
// map of 7 or 14 pixels without waste.
//
// Arrays are indexed by point, in the order above. A smaller M ignores the entries that it leaves out.
#pragma once

#include "vector.h"

namespace conv {
namespace {

constexpr int kPoints = 6;
constexpr int kInfinity = 5;

using Line = Floats[kPoints];

constexpr bool has_point(int size, int point) {
  return point <= size || point == kInfinity;
}

// Bᵀ d, for M + 2 inputs.
template <int M>
INLINED void transform_input(const Line& d, Line& v) {
  if constexpr (M == 4) {
    const Floats even = d[2] * (2.f / 3) - d[4] * (1.f / 6), odd = d[1] * (2.f / 3) - d[3] * (1.f / 6);
    const Floats even2 = (d[4] - d[2]) * (1.f / 24), odd2 = d[3] - d[1];
    v[0] = d[0] - d[2] * 1.25f + d[4] * 0.25f;
    v[1] = even + odd;
    v[2] = even - odd;
    v[3] = even2 + odd2 * (1.f / 12);
    v[4] = even2 - odd2 * (1.f / 12);
    v[kInfinity] = d[5] - d[3] * 5 + d[1] * 4;
  } else if constexpr (M == 3) {
    const Floats odd = d[3] - d[1];
    v[0] = d[0] - d[2] + odd * 0.5f;
    v[1] = d[1] + (d[2] - d[3]) * 0.5f;
    v[2] = d[2] * 0.5f - d[3] * (1.f / 6) - d[1] * (1.f / 3);
    v[3] = odd * (1.f / 6);
    v[kInfinity] = d[4] - d[2] - odd * 2;
  } else {
    v[0] = d[0] - d[2];
    v[1] = (d[2] + d[1]) * 0.5f;
    v[2] = (d[2] - d[1]) * 0.5f;
    v[kInfinity] = d[3] - d[1];
  }
}

// Evaluates the polynomial with `Terms` coefficients at all points: G g for 3, and A y for M.
template <int Terms>
INLINED void evaluate(const Line& c, Line& v) {
  const Floats even = Terms > 2 ? c[0] + c[2] : c[0], odd = Terms > 3 ? c[1] + c[3] : c[1];
  const Floats even2 = Terms > 2 ? c[0] + c[2] * 4 : c[0], odd2 = Terms > 3 ? c[1] + c[3] * 4 : c[1];
  v[0] = c[0];
  v[1] = even + odd;
  v[2] = even - odd;
  v[3] = even2 + odd2 * 2;
  v[4] = even2 - odd2 * 2;
  v[kInfinity] = c[Terms - 1];
}

// The transpose of `evaluate`, over the points of tile size M: Aᵀ m for M terms, and Gᵀ u for 3.
template <int Terms, int M>
INLINED void combine(const Line& v, Line& c) {
  const Floats even = v[1] + v[2], odd = v[1] - v[2];
  if constexpr (M == 2) {
    c[0] = v[0] + even;
    c[1] = odd;
  } else {
    const Floats even2 = M == 4 ? v[3] + v[4] : v[3], odd2 = M == 4 ? v[3] - v[4] : v[3];
    c[0] = v[0] + even + even2;
    c[1] = odd + odd2 * 2;
    c[2] = even + even2 * 4;
    c[3] = odd + odd2 * 8;
  }
  c[Terms - 1] += v[kInfinity];
}

// The one-dimensional transforms, with the entries that each reads and writes.
template <int M>
struct InputTransform {
  static constexpr bool reads(int i) { return i < M + 2; }
  static constexpr bool writes(int i) { return has_point(M, i); }
  static INLINED void apply(const Line& from, Line& to) { transform_input<M>(from, to); }
};

template <int Terms, int M>
struct Evaluation {
  static constexpr bool reads(int i) { return i < Terms; }
  static constexpr bool writes(int i) { return has_point(M, i); }
  static INLINED void apply(const Line& from, Line& to) { evaluate<Terms>(from, to); }
};

template <int Terms, int M>
struct Combination {
  static constexpr bool reads(int i) { return has_point(M, i); }
  static constexpr bool writes(int i) { return i < Terms; }
  static INLINED void apply(const Line& from, Line& to) { combine<Terms, M>(from, to); }
};

// Applies `Down` to the columns of read(row, column), then `Across` to the rows, and passes the results to
// write(row, column, value).
template <typename Down, typename Across, typename Read, typename Write>
INLINED void transform(Read read, Write write) {
  Line columns[kPoints] = {};
  UNROLLED for (int j = 0; j < kPoints; ++j) {
    if (Across::reads(j)) {
      Line from = {};
      UNROLLED for (int i = 0; i < kPoints; ++i) {
        from[i] = Down::reads(i) ? read(i, j) : Floats{};
      }
      Down::apply(from, columns[j]);
    }
  }
  UNROLLED for (int i = 0; i < kPoints; ++i) {
    if (Down::writes(i)) {
      Line from, to = {};
      UNROLLED for (int j = 0; j < kPoints; ++j) {
        from[j] = columns[j][i];
      }
      Across::apply(from, to);
      UNROLLED for (int j = 0; j < kPoints; ++j) {
        if (Across::writes(j)) {
          write(i, j, to[j]);
        }
      }
    }
  }
}

} // namespace
} // namespace conv
