// The matrix products of training. Unlike those of product.h, both operands change between calls, so a task packs
// one block of B at a time, which then stays in the L2 cache while the rows of A pass it.
//
// The depth is divided into pieces by its length alone. Each piece is summed in order and then added to C, so the
// result does not depend on how rows and columns are divided among the threads.
#pragma once

#include "product.h"
#include "tasks.h"

namespace conv {
namespace {

// The columns of one strip of packed B, which is [depth, kStrip].
constexpr int64_t kStrip = kVectors * kLanes;
// The most floats in a block of B, the most rows of that block, and the most rows of A that pass it.
constexpr int64_t kBlockFloats = 48 * 1024;
constexpr int64_t kBlockDepth = 256;
constexpr int64_t kBlockRows = 768;
// A transposed A is copied this many rows at a time, a multiple of kRows and kLanes. Each group of kRows rows becomes
// [kBlockDepth, kGroupStep], which stays in the L1 cache. An extra cache line spreads the groups over the cache's sets.
constexpr int64_t kBand = 48;
constexpr int64_t kGroupStep = 8;
constexpr int64_t kGroupFloats = kBlockDepth * kGroupStep + kLineFloats;

// Prefetches a rectangle of memory into the L2 cache, a few cache lines at a time.
class Prefetcher {
 public:
  Prefetcher() = default;
  Prefetcher(const float* corner, int64_t stride, int64_t rows, int64_t columns, int64_t calls)
      : row_(corner), stride_(stride), rows_(rows), columns_(columns),
        lines_(ceil_div(rows * ceil_div(columns, kLineFloats), calls)) {}

  INLINED void advance() {
    for (int64_t line = 0; line < lines_ && rows_ > 0; ++line) {
      __builtin_prefetch(row_ + column_, 0, 2);
      if ((column_ += kLineFloats) >= columns_) {
        column_ = 0;
        row_ += stride_;
        --rows_;
      }
    }
  }

 private:
  const float* row_ = nullptr;
  int64_t stride_ = 0, rows_ = 0, columns_ = 0, lines_ = 0, column_ = 0;
};

// C = (A B + addend) * factors, for up to kRows rows of A and one piece of the depth.
struct RowGroup {
  // Rows beyond `rows` repeat a valid one.
  const float* a[kRows];
  int64_t rows;
  int64_t depth;
  float* c;
  int64_t stride;
  // Null, a bias with a stride of 0, or C itself.
  const float* addend;
  int64_t addend_stride;
  // Null, or a matrix with the stride of C.
  const float* factors;
};

// Computes `columns` columns from `first` on. The values of a row of A are `Step` floats apart.
template <int Vectors, int Step>
__attribute__((noinline)) void multiply_strip(const RowGroup& group, const float* b, int64_t first, int64_t columns) {
  const int64_t stride = group.stride, rows = group.rows;
  float* const c = group.c + first;
  const float* const factors = group.factors;
  Floats sums[kRows][Vectors];
  const float* a[kRows];
  UNROLLED for (int r = 0; r < kRows; ++r) {
    a[r] = group.a[r];
    UNROLLED for (int v = 0; v < Vectors; ++v) {
      sums[r][v] = Floats{};
      __builtin_prefetch(c + r * stride + v * kLanes, 1);
    }
  }
  _Pragma("GCC unroll 4") for (int64_t at = 0, end = group.depth * Step; at != end; at += Step, b += kStrip) {
    Floats row[Vectors];
    UNROLLED for (int v = 0; v < Vectors; ++v) {
      row[v] = load(b + v * kLanes);
    }
    UNROLLED for (int r = 0; r < kRows; ++r) {
      const Floats factor = splat(a[r][at]);
      UNROLLED for (int v = 0; v < Vectors; ++v) {
        sums[r][v] = multiply_add(factor, row[v], sums[r][v]);
      }
    }
  }
  const Lanes last(columns - (Vectors - 1) * kLanes);
  const float* const addend = group.addend;
  const int64_t addend_stride = group.addend_stride;
  UNROLLED for (int r = 0; r < kRows; ++r) {
    UNROLLED for (int v = 0; v < Vectors; ++v) {
      if (r < rows) {
        const auto read = [&](const float* row) {
          return v == Vectors - 1 ? last.load(row + first + v * kLanes) : load(row + first + v * kLanes);
        };
        Floats value = addend ? sums[r][v] + read(addend + r * addend_stride) : sums[r][v];
        value = factors ? value * read(factors + r * stride) : value;
        float* to = c + r * stride + v * kLanes;
        v == Vectors - 1 ? last.store(to, value) : store(to, value);
      }
    }
  }
}

template <int Step, int Vectors = kVectors>
INLINED void multiply_any_strip(const RowGroup& group, const float* b, int64_t first, int64_t columns) {
  if constexpr (Vectors > 1) {
    if (columns <= (Vectors - 1) * kLanes) {
      return multiply_any_strip<Step, Vectors - 1>(group, b, first, columns);
    }
  }
  multiply_strip<Vectors, Step>(group, b, first, columns);
}

// A rectangle of a matrix.
struct Area {
  int64_t top;
  int64_t rows;
  int64_t left;
  int64_t columns;
};

// Packs an area of B into strips. The last vector of columns is filled with zeros.
void pack_strips(Matrix b, Area area, float* to) {
  const auto place = [&](int64_t row, int64_t column) {
    return to + (column / kStrip * area.rows + row) * kStrip + column % kStrip;
  };
  if (!b.transposed) {
    // Several rows at a time write whole cache lines in a row to each strip.
    for (int64_t top = 0; top < area.rows; top += 8) {
      for (int64_t column = 0; column < area.columns; column += kLanes) {
        const Lanes lanes(area.columns - column);
        const float* from = b.data + (area.top + top) * b.columns + area.left + column;
        float* out = place(top, column);
        for (int64_t row = 0; row < least(8, area.rows - top); ++row) {
          store(out + row * kStrip, lanes.load(from + row * b.columns));
        }
      }
    }
    return;
  }
  for (int64_t column = 0; column < area.columns; column += kLanes) {
    const float* from = b.data + (area.left + column) * b.rows + area.top;
    for (int64_t row = 0; row < area.rows; row += kLanes) {
      const Lanes lanes(area.rows - row);
      Floats square[kLanes];
      UNROLLED for (int64_t i = 0; i < kLanes; ++i) {
        square[i] = column + i < area.columns ? lanes.load(from + i * b.rows + row) : Floats{};
      }
      transpose(square);
      float* out = place(row, column);
      UNROLLED for (int64_t i = 0; i < kLanes; ++i) {
        if (row + i < area.rows) {
          store(out + i * kStrip, square[i]);
        }
      }
    }
  }
}

// Copies an area of a transposed A, of at most kBand rows.
void pack_band(Matrix a, Area area, float* to) {
  const float* from = a.data + area.left * a.rows + area.top;
  for (int64_t column = 0; column < area.columns; ++column, from += a.rows, to += kGroupStep) {
    UNROLLED for (int64_t row = 0; row < kBand; row += kRows) {
      float* out = to + row / kRows * kGroupFloats;
      if (row + kGroupStep <= area.rows) {
        __builtin_memcpy(out, from + row, sizeof(float) * kGroupStep);
      } else if (row < area.rows) {
        UNROLLED for (int64_t r = 0; r < kRows; ++r) {
          out[r] = from[least(row + r, area.rows - 1)];
        }
      }
    }
  }
}

// Writes the sum of each row of such an area to `sums`, or adds it if it `continues`.
void sum_band(Matrix a, Area area, float* sums, bool continues) {
  const float* from = a.data + area.left * a.rows + area.top;
  Floats totals[kBand / kLanes] = {};
  for (int64_t column = 0; column < area.columns; ++column, from += a.rows) {
    UNROLLED for (int64_t row = 0; row < kBand; row += kLanes) {
      if (row + kLanes <= area.rows) {
        totals[row / kLanes] += load(from + row);
      } else if (row < area.rows) {
        totals[row / kLanes] += Lanes(area.rows - row).load(from + row);
      }
    }
  }
  UNROLLED for (int64_t row = 0; row < kBand; row += kLanes) {
    if (row < area.rows) {
      const Lanes lanes(area.rows - row);
      lanes.store(sums + row, continues ? totals[row / kLanes] + lanes.load(sums + row) : totals[row / kLanes]);
    }
  }
}

Prefetcher prefetcher(Matrix of, Area area, int64_t calls) {
  if (area.rows <= 0 || area.columns <= 0) {
    return {};
  }
  return of.transposed
      ? Prefetcher(of.data + area.left * of.rows + area.top, of.rows, area.columns, area.rows, calls)
      : Prefetcher(of.data + area.top * of.columns + area.left, of.columns, area.rows, area.columns, calls);
}

void apply_gelu(float* values, float* slopes, int64_t rows, int64_t columns, int64_t stride) {
  for (int64_t column = 0; column < columns; column += kLanes) {
    const Lanes lanes(columns - column);
    for (int64_t at = column; at < rows * stride; at += stride) {
      const Tangent tangent = gelu_tangent(lanes.load(values + at));
      lanes.store(values + at, tangent.value);
      lanes.store(slopes + at, tangent.slope);
    }
  }
}

// Returns the length of the pieces of a sum of `depth` terms.
int64_t piece_depth(int64_t depth) {
  return ceil_div(ceil_div(depth, ceil_div(depth, kBlockDepth)), kLineFloats) * kLineFloats;
}

// The sum over a range of the depth, for one area of C.
struct MatmulTask {
  Matrix a;
  Matrix b;
  Result c;
  // Null, or receives the sums of the rows of a transposed A.
  float* row_sums;
  Area area;
  Range depth;
  float* strips;
  float* band;

  void run() const {
    const int64_t piece = piece_depth(depth.end - depth.begin);
    const int64_t calls = ceil_div(area.rows, kRows) * ceil_div(area.columns, kStrip);
    for (int64_t first = depth.begin; first < depth.end; first += piece) {
      const int64_t length = least(piece, depth.end - first), next = least(piece, depth.end - first - length);
      pack_strips(b, {first, length, area.left, area.columns}, strips);
      Prefetcher next_b = prefetcher(b, {first + length, next, area.left, area.columns}, calls);
      for (int64_t top = area.top, end = top + area.rows; top < end; top += kBand) {
        const Area own{top, least(kBand, end - top), first, length};
        const Area following = top + kBand < end ? Area{top + kBand, least(kBand, end - top - kBand), first, length}
                                                 : Area{area.top, least(kBand, area.rows), first + length, next};
        add_band(own, following, next_b);
      }
    }
  }

  // Adds the product of an area of A and the packed strips, and prefetches the area of A that follows.
  void add_band(Area own, Area following, Prefetcher& next_b) const {
    const bool begins = own.left == depth.begin, completes = own.left + own.columns == depth.end;
    if (a.transposed) {
      pack_band(a, own, band);
    }
    if (row_sums) {
      sum_band(a, own, row_sums + own.top, !begins);
    }
    const int64_t count = ceil_div(area.columns, kStrip);
    Prefetcher next_a = prefetcher(a, following, ceil_div(own.rows, kRows) * count);
    RowGroup group;
    group.depth = own.columns;
    group.stride = b.columns;
    group.addend_stride = begins ? 0 : b.columns;
    for (int64_t row = 0; row < own.rows; row += kRows) {
      group.rows = least(kRows, own.rows - row);
      UNROLLED for (int64_t r = 0; r < kRows; ++r) {
        const int64_t valid = least(r, group.rows - 1);
        group.a[r] = a.transposed ? band + row / kRows * kGroupFloats + valid
                                  : a.data + (own.top + row + valid) * a.columns + own.left;
      }
      const int64_t corner = (own.top + row) * b.columns + area.left;
      group.c = c.data + corner;
      group.addend = !begins ? group.c : c.bias ? c.bias + area.left : nullptr;
      group.factors = completes && c.factors ? c.factors + corner : nullptr;
      const float* const beside = !completes ? nullptr : c.factors ? c.factors : c.gelu_derivative;
      for (int64_t first = 0; first < area.columns; first += kStrip) {
        next_a.advance();
        next_b.advance();
        for (int64_t line = 0; beside && line < kStrip; line += kLineFloats) {
          UNROLLED for (int64_t r = 0; r < kRows; ++r) {
            __builtin_prefetch(beside + corner + r * b.columns + first + line);
          }
        }
        const float* strip = strips + first * own.columns;
        a.transposed ? multiply_any_strip<kGroupStep>(group, strip, first, area.columns - first)
                     : multiply_any_strip<1>(group, strip, first, area.columns - first);
      }
      if (completes && c.gelu_derivative) {
        apply_gelu(group.c, c.gelu_derivative + corner, group.rows, area.columns, b.columns);
      }
    }
  }
};

// Computes one product for each of `parts` ranges of the depth. Their results and row sums are `stride` floats apart.
void multiply_parts(Matrix a, Matrix b, Result c, float* row_sums, int64_t parts, int64_t stride, int threads) {
  const int64_t groups = ceil_div(a.rows, kRows), strips = ceil_div(b.columns, kStrip);
  const int64_t piece = parts > 1 ? kBlockDepth : piece_depth(a.columns);
  int64_t down = ceil_div(a.rows, kBlockRows), across = ceil_div(strips, kBlockFloats / (piece * kStrip));
  // Divide the longer side of the blocks further, until the threads have about equal shares.
  while (parts * down * across % threads != 0 && parts * down * across < 8 * threads) {
    const int64_t rows = a.rows / (down + 1), columns = across < strips ? b.columns / (across + 1) : 0;
    if (greatest(rows, columns) < kBand) {
      break;
    }
    ++(rows > columns ? down : across);
  }
  const Scratch packed(piece * ceil_div(strips, across) * kStrip, threads);
  const Scratch bands(a.transposed ? kBand / kRows * kGroupFloats : 0, threads);
  each_task(parts * down * across, threads, [&](int64_t task, int thread) {
    const int64_t part = task / (down * across);
    const Range rows(groups, down, task / across % down), columns(strips, across, task % across);
    const int64_t top = rows.begin * kRows, left = columns.begin * kStrip;
    const Area area{top, least(rows.end * kRows, a.rows) - top, left, least(columns.end * kStrip, b.columns) - left};
    Result own = c;
    own.data += part * stride;
    float* const sums = row_sums && left == 0 ? row_sums + part * stride : nullptr;
    MatmulTask{a, b, own, sums, area, {a.columns, parts, part}, packed[thread], bands[thread]}.run();
  });
}

void matmul(Matrix a, Matrix b, Result c, int threads) {
  multiply_parts(a, b, c, nullptr, 1, 0, threads);
}

// A small weight has too few blocks for the threads, so its sum over the positions is divided into parts as well.
void linear_gradients(Matrix x, Matrix grad, float* weight, float* bias, int threads) {
  const int64_t size = grad.columns * x.columns;
  const int64_t parts = least(least(32, x.rows / 1024), (1 << 20) / size);
  if (parts <= 1) {
    return multiply_parts(grad.t(), x, {weight}, bias, 1, 0, threads);
  }
  const Scratch sums(size + grad.columns, parts);
  const int64_t stride = sums[1] - sums[0];
  multiply_parts(grad.t(), x, {sums[0]}, sums[0] + size, parts, stride, threads);
  add_parts(sums[0], parts, stride, size, weight, threads);
  add_parts(sums[0] + size, parts, stride, grad.columns, bias, threads);
}

} // namespace
} // namespace conv
