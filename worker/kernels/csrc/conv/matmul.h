// The matrix products of training. Unlike those of product.h, both operands change between calls, so a task packs
// one block of B at a time, which then stays in the L2 cache while the rows of A pass it.
//
// The depth is divided into pieces by its length alone. Each piece is summed in order and then added to C, so the
// result does not depend on how rows and columns are divided among the threads.
#pragma once

#include "activation.h"
#include "tasks.h"

namespace conv {
namespace {

// The rows and vectors of C that are summed in registers. With AVX-512, 8 by 3 reads less of B from the L2 cache than
// 6 by 4, and divides the widths of ConvNeXt and ViT.
constexpr int64_t kGroupRows = kLanes == 16 ? 8 : 6;
constexpr int64_t kStripVectors = kLanes == 16 ? 3 : 2;
// The columns of one strip of packed B, which is [depth, kStrip].
constexpr int64_t kStrip = kStripVectors * kLanes;
// The most floats in a block of B, the most rows of that block, and the most rows of A that pass it.
constexpr int64_t kBlockFloats = (kLanes == 16 ? 72 : 48) * 1024;
constexpr int64_t kBlockDepth = 256;
constexpr int64_t kBlockRows = 768;
// A transposed A is copied this many rows at a time, a multiple of kGroupRows and kLanes. Each group of rows becomes
// [kBlockDepth, kGroupStep], which stays in the L1 cache. An extra cache line spreads the groups over the cache's sets.
constexpr int64_t kBand = 48;
constexpr int64_t kGroupStep = 8;
constexpr int64_t kGroupFloats = kBlockDepth * kGroupStep + kLineFloats;

// Lists of addresses are written a vector at a time.
using Addresses = uint64_t __attribute__((vector_size(kLanes * 4)));
constexpr int64_t kAddresses = kLanes / 2;
constexpr int64_t kLineBytes = kLineFloats * sizeof(float);

// The distances in bytes from the corner of one product's result to its cache lines.
struct TileLines {
  static constexpr int64_t kAcross = kStrip / kLineFloats, kCount = kGroupRows * kAcross;
  Addresses offsets[ceil_div(kCount, kAddresses)] = {};

  explicit TileLines(int64_t stride) {
    for (int64_t i = 0; i < kCount; ++i) {
      offsets[i / kAddresses][i % kAddresses] = i / kAcross * stride * sizeof(float) + i % kAcross * kLineBytes;
    }
  }
};

// The cache lines that one product prefetches into the L2 cache between its multiplications. A burst of prefetches
// would instead stall the processor until most of them have arrived.
struct Prefetches {
  static constexpr int64_t kMost = kBlockDepth;
  int64_t count = 0;
  const float* lines[kMost + kAddresses];

  INLINED void add_tile(const float* corner, const TileLines& tile) {
    const int64_t first = count;
    UNROLLED for (int64_t i = 0; i < tile.kCount; i += kAddresses) {
      write(first + i, reinterpret_cast<uint64_t>(corner) + tile.offsets[i / kAddresses]);
    }
    count = first + tile.kCount;
  }

  // Adds `length` consecutive lines.
  INLINED void add_run(const float* from, int64_t length) {
    Addresses next;
    UNROLLED for (int64_t i = 0; i < kAddresses; ++i) {
      next[i] = i * kLineBytes;
    }
    next += reinterpret_cast<uint64_t>(from);
    const int64_t end = count + length;
    for (int64_t at = count; at < end; at += kAddresses, next += kAddresses * kLineBytes) {
      write(at, next);
    }
    count = end;
  }

  INLINED void write(int64_t at, Addresses addresses) {
    __builtin_memcpy(lines + at, &addresses, sizeof(addresses));
  }
};

// Divides the cache lines of a rectangle of memory among `calls` products.
class Prefetcher {
 public:
  Prefetcher() = default;
  Prefetcher(const float* corner, int64_t stride, int64_t rows, int64_t columns, int64_t calls)
      : row_(corner), stride_(stride), rows_(rows), width_(ceil_div(columns, kLineFloats)),
        share_(ceil_div(rows * width_, calls)) {}

  INLINED void advance(Prefetches& list) {
    for (int64_t left = least(share_, list.kMost - list.count); left > 0 && rows_ > 0;) {
      const int64_t run = least(left, width_ - line_);
      list.add_run(row_ + line_ * kLineFloats, run);
      left -= run;
      if ((line_ += run) == width_) {
        line_ = 0;
        row_ += stride_;
        --rows_;
      }
    }
  }

 private:
  const float* row_ = nullptr;
  int64_t stride_ = 0, rows_ = 0, width_ = 0, share_ = 0, line_ = 0;
};

// C = (A B + addend) * factors, for up to kGroupRows rows of A and one piece of the depth.
struct RowGroup {
  // Rows beyond `rows` repeat a valid one. In a band, the rows follow the first, and only that pointer is used.
  const float* a[kGroupRows];
  int64_t rows;
  int64_t depth;
  float* c;
  int64_t stride;
  // Null, a bias with a stride of 0, or C itself.
  const float* addend;
  int64_t addend_stride;
  // Null, or a matrix with the stride of C.
  const float* factors;
  Prefetches prefetches;
};

// Calls body(sum, row, vector) for each sum. An unrolled loop would get its constant indices too late in the
// compilation, and GCC would keep storing the sums to memory.
template <int Index = 0, int Vectors, typename Body>
INLINED void each_sum(Floats (&sums)[kGroupRows][Vectors], Body body) {
  body(sums[Index / Vectors][Index % Vectors], Index / Vectors, Index % Vectors);
  if constexpr (Index + 1 < kGroupRows * Vectors) {
    each_sum<Index + 1>(sums, body);
  }
}

// Adds the product of the column of A at `at` and the row of B at `b`.
template <int Vectors>
INLINED void add_term(Floats (&sums)[kGroupRows][Vectors], const float* (&a)[kGroupRows], int64_t at, const float* b) {
  Floats row[Vectors];
  UNROLLED for (int v = 0; v < Vectors; ++v) {
    row[v] = load(b + v * kLanes);
    // With AVX-512, a strip does not fit in the L1 cache.
    if constexpr (kLanes == 16) {
      __builtin_prefetch(b + 4 * kStrip + v * kLanes);
    }
  }
  each_sum(sums, [&](Floats& sum, int r, int v) INLINED_LAMBDA { sum = multiply_add(splat(a[r][at]), row[v], sum); });
}

// Computes `columns` columns from `first` on. The values of a row of A are `Step` floats apart.
template <int Vectors, int Step>
__attribute__((noinline)) void multiply_strip(const RowGroup& group, const float* b, int64_t first, int64_t columns) {
  const int64_t stride = group.stride;
  float* const c = group.c + first;
  const float* const factors = group.factors;
  Floats sums[kGroupRows][Vectors];
  const float* a[kGroupRows];
  UNROLLED for (int r = 0; r < kGroupRows; ++r) {
    a[r] = Step == 1 ? group.a[r] : group.a[0] + r;
  }
  each_sum(sums, [](Floats& sum, int, int) INLINED_LAMBDA { sum = Floats{}; });
  // The prefetches are spread over pairs of terms: first two in each pair if there are many, then one, then none.
  const float* const* line = group.prefetches.lines;
  const int64_t end = group.depth * Step, count = group.prefetches.count, pairs = group.depth / 2;
  const int64_t dense = least(greatest(0, count - pairs), pairs), sparse = least(count, pairs);
  int64_t at = 0;
  for (; at != dense * 2 * Step; at += 2 * Step, b += 2 * kStrip, line += 2) {
    __builtin_prefetch(line[0], 0, 2);
    add_term(sums, a, at, b);
    __builtin_prefetch(line[1], 0, 2);
    add_term(sums, a, at + Step, b + kStrip);
  }
  for (; at != sparse * 2 * Step; at += 2 * Step, b += 2 * kStrip, ++line) {
    __builtin_prefetch(line[0], 0, 2);
    add_term(sums, a, at, b);
    add_term(sums, a, at + Step, b + kStrip);
  }
  _Pragma("GCC unroll 4") for (; at != end; at += Step, b += kStrip) {
    add_term(sums, a, at, b);
  }
  for (; line != group.prefetches.lines + count; ++line) {
    __builtin_prefetch(*line, 0, 2);
  }
  const float* const addend = group.addend;
  const int64_t addend_stride = group.addend_stride;
  const auto write = [&](int64_t rows, auto last) INLINED_LAMBDA {
    each_sum(sums, [&](Floats sum, int r, int v) INLINED_LAMBDA {
      if (r < rows) {
        const int64_t column = first + v * kLanes;
        const auto read = [&](const float* row) INLINED_LAMBDA {
          return v == Vectors - 1 ? last.load(row + column) : load(row + column);
        };
        sum = addend ? sum + read(addend + r * addend_stride) : sum;
        sum = factors ? sum * read(factors + r * stride) : sum;
        float* const to = c + r * stride + v * kLanes;
        v == Vectors - 1 ? last.store(to, sum) : store(to, sum);
      }
    });
  };
  if (group.rows == kGroupRows && columns >= Vectors * kLanes) {
    return write(kGroupRows, AllLanes{});
  }
  write(group.rows, Lanes(columns - (Vectors - 1) * kLanes));
}

template <int Step, int Vectors = kStripVectors>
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
        const float* from = b.data + (area.top + top) * b.stride + area.left + column;
        float* out = place(top, column);
        for (int64_t row = 0; row < least(8, area.rows - top); ++row) {
          store(out + row * kStrip, lanes.load(from + row * b.stride));
        }
      }
    }
    return;
  }
  for (int64_t column = 0; column < area.columns; column += kLanes) {
    const float* from = b.data + (area.left + column) * b.stride + area.top;
    for (int64_t row = 0; row < area.rows; row += kLanes) {
      const Lanes lanes(area.rows - row);
      Floats square[kLanes];
      UNROLLED for (int64_t i = 0; i < kLanes; ++i) {
        square[i] = column + i < area.columns ? lanes.load(from + i * b.stride + row) : Floats{};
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
  const float* from = a.data + area.left * a.stride + area.top;
  for (int64_t column = 0; column < area.columns; ++column, from += a.stride, to += kGroupStep) {
    UNROLLED for (int64_t row = 0; row < kBand; row += kGroupRows) {
      float* out = to + row / kGroupRows * kGroupFloats;
      if (row + kGroupStep <= area.rows) {
        __builtin_memcpy(out, from + row, sizeof(float) * kGroupStep);
      } else if (row < area.rows) {
        UNROLLED for (int64_t r = 0; r < kGroupRows; ++r) {
          out[r] = from[least(row + r, area.rows - 1)];
        }
      }
    }
  }
}

// Writes the sum of each row of such an area to `sums`, or adds it if it `continues`.
void sum_band(Matrix a, Area area, float* sums, bool continues) {
  const float* from = a.data + area.left * a.stride + area.top;
  Floats totals[kBand / kLanes] = {};
  for (int64_t column = 0; column < area.columns; ++column, from += a.stride) {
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
      ? Prefetcher(of.data + area.left * of.stride + area.top, of.stride, area.columns, area.rows, calls)
      : Prefetcher(of.data + area.top * of.stride + area.left, of.stride, area.rows, area.columns, calls);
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
  // The first block of B of the task that this thread probably takes next.
  Area successor;
  TileLines tile{c.stride};

  void run() const {
    const int64_t piece = piece_depth(depth.end - depth.begin);
    const int64_t calls = ceil_div(area.rows, kGroupRows) * ceil_div(area.columns, kStrip);
    for (int64_t first = depth.begin; first < depth.end; first += piece) {
      const int64_t length = least(piece, depth.end - first), next = least(piece, depth.end - first - length);
      pack_strips(b, {first, length, area.left, area.columns}, strips);
      const Area block = next > 0 ? Area{first + length, next, area.left, area.columns} : successor;
      Prefetcher next_b = prefetcher(b, block, calls);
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
    Prefetcher next_a = prefetcher(a, following, ceil_div(own.rows, kGroupRows) * count);
    RowGroup group;
    group.depth = own.columns;
    group.stride = c.stride;
    group.addend_stride = begins ? 0 : c.stride;
    for (int64_t row = 0; row < own.rows; row += kGroupRows) {
      group.rows = least(kGroupRows, own.rows - row);
      UNROLLED for (int64_t r = 0; r < kGroupRows; ++r) {
        const int64_t valid = least(r, group.rows - 1);
        group.a[r] = a.transposed ? band + row / kGroupRows * kGroupFloats
                                  : a.data + (own.top + row + valid) * a.stride + own.left;
      }
      const int64_t corner = (own.top + row) * c.stride + area.left;
      group.c = c.data + corner;
      group.addend = !begins ? group.c : c.bias ? c.bias + area.left : nullptr;
      group.factors = completes && c.factors ? c.factors + corner : nullptr;
      const float* const beside = !completes ? nullptr : c.factors ? c.factors : c.gelu_derivative;
      for (int64_t first = 0; first < area.columns; first += kStrip) {
        const int64_t next_tile = corner + (first + kStrip < area.columns ? first + kStrip : kGroupRows * c.stride);
        group.prefetches.count = 0;
        group.prefetches.add_tile(c.data + next_tile, tile);
        if (beside) {
          group.prefetches.add_tile(beside + next_tile, tile);
        }
        next_a.advance(group.prefetches);
        next_b.advance(group.prefetches);
        const float* strip = strips + first * own.columns;
        a.transposed ? multiply_any_strip<kGroupStep>(group, strip, first, area.columns - first)
                     : multiply_any_strip<1>(group, strip, first, area.columns - first);
      }
      if (completes && c.gelu_derivative) {
        apply_gelu(group.c, c.gelu_derivative + corner, group.rows, area.columns, c.stride);
      }
    }
  }
};

// Computes one product for each of `parts` ranges of the depth. Their results and row sums are `stride` floats apart.
void multiply_parts(Matrix a, Matrix b, Result c, float* row_sums, int64_t parts, int64_t stride, int threads) {
  const int64_t groups = ceil_div(a.rows, kGroupRows), strips = ceil_div(b.columns, kStrip);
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
  const Scratch bands(a.transposed ? kBand / kGroupRows * kGroupFloats : 0, threads);
  const auto area_of = [&](int64_t task) {
    const Range rows(groups, down, task / across % down), columns(strips, across, task % across);
    const int64_t top = rows.begin * kGroupRows, left = columns.begin * kStrip;
    return Area{top, least(rows.end * kGroupRows, a.rows) - top, left, least(columns.end * kStrip, b.columns) - left};
  };
  c.stride = c.stride ? c.stride : b.columns;
  const int64_t tasks = parts * down * across;
  each_task(tasks, threads, [&](int64_t task, int thread) {
    const int64_t part = task / (down * across);
    const Area area = area_of(task), next = area_of(task + 1);
    const int64_t next_top = Range(a.columns, parts, (task + 1) / (down * across)).begin;
    const Area successor{next_top, least(piece, a.columns - next_top), next.left, next.columns};
    Result own = c;
    own.data += part * stride;
    float* const sums = row_sums && area.left == 0 ? row_sums + part * stride : nullptr;
    MatmulTask{a, b, own, sums, area, {a.columns, parts, part}, packed[thread], bands[thread], successor}.run();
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
