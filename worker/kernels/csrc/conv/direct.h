// A convolution of any geometry as a matrix product with one row for each output position. In a channels_last
// map, each row of a window is contiguous, so the product reads the windows in place.
#pragma once

#include "product.h"
#include "tasks.h"

#include <cassert>

namespace conv {
namespace {

// The positions that pass a piece of a panel while it is in the L2 cache, and the most rows of that piece.
constexpr int64_t kDirectPositions = 192;
constexpr int64_t kDirectDepth = 768;

void pack(const float* weight, int64_t outputs, int64_t depth, float* packed, int threads) {
  each_task(ceil_div(outputs, kPanel), threads, [&](int64_t panel, int) {
    for (int64_t row = 0; row < depth; row += kLanes) {
      const Lanes lanes(depth - row);
      for (int64_t column = 0; column < kPanel; column += kLanes) {
        const int64_t first = panel * kPanel + column;
        Floats square[kLanes];
        UNROLLED for (int64_t i = 0; i < kLanes; ++i) {
          square[i] = first + i < outputs ? lanes.load(weight + (first + i) * depth + row) : Floats{};
        }
        transpose(square);
        for (int64_t i = 0; i < least(kLanes, depth - row); ++i) {
          store(packed + (panel * depth + row + i) * kPanel + column, square[i]);
        }
      }
    }
  });
}

// Copies `x` into `to`, with a border of zeros.
Map padded(Map x, int64_t padding, float* to, int threads) {
  const Map result{to, x.batch, x.height + 2 * padding, x.width + 2 * padding, x.channels};
  const int64_t line = x.width * x.channels, border = padding * x.channels;
  each_task(x.batch * result.height, threads, [&](int64_t task, int) {
    const int64_t image = task / result.height, row = task % result.height - padding;
    float* out = to + task * (line + 2 * border);
    if (row < 0 || row >= x.height) {
      return fill_zeros(out, line + 2 * border);
    }
    fill_zeros(out, border);
    __builtin_memcpy(out + border, x.data + (image * x.height + row) * line, sizeof(float) * line);
    fill_zeros(out + border + line, border);
  });
  return result;
}

// A convolution without padding.
struct Direct {
  Map x;
  Window window;
  const float* packed;
  Output y;
  int64_t height = (x.height - window.kernel) / window.stride + 1;
  int64_t width = (x.width - window.kernel) / window.stride + 1;
  // The floats in one row of a window, and in all of it.
  int64_t line = window.kernel * x.channels;
  int64_t depth = window.kernel * line;

  void compute(Range positions, Range panels) const {
    assert(positions.end - positions.begin <= kDirectPositions);
    // `add_piece` copies kRows pointers, even for a product with fewer rows.
    const float* windows[kDirectPositions + kRows] = {};
    int64_t column = positions.begin % width, row = positions.begin / width % height;
    int64_t image = positions.begin / (width * height);
    for (int64_t i = 0; i < positions.end - positions.begin; ++i) {
      windows[i] = x.data + ((image * x.height + row * window.stride) * x.width + column * window.stride) * x.channels;
      if (++column == width) {
        column = 0;
        row = row + 1 == height ? (++image, 0) : row + 1;
      }
    }
    for (int64_t panel = panels.begin; panel < panels.end; ++panel) {
      for (int64_t done = 0; done < depth;) {
        done += add_piece(windows, positions, panel, done);
      }
    }
  }

  // Adds the next piece of a panel, which starts at its row `done`. Returns the rows of the piece.
  int64_t add_piece(const float* const* windows, Range positions, int64_t panel, int64_t done) const {
    Product p;
    p.segments = depth <= kDirectDepth ? window.kernel : 1;
    p.segment_stride = x.width * x.channels;
    p.length = least(kDirectDepth, line - done % line);
    p.b = packed + (panel * depth + done) * kPanel;
    p.c_stride = y.channels;
    p.columns = least(kPanel, y.channels - panel * kPanel);
    p.start = y.bias ? y.bias + panel * kPanel : nullptr;
    p.offset = done / line * p.segment_stride + done % line;
    const int64_t piece = p.segments * p.length;
    const bool completes = done + piece == depth;
    p.activation = completes ? y.activation : Activation::kNone;
    // The first four products prefetch the next piece, which has four cache lines in each row. The others prefetch the
    // inputs that follow the first segment of their last row.
    for (int64_t at = positions.begin, group = 0; at < positions.end; at += p.rows, ++group) {
      p.rows = next_rows(positions.end - at);
      __builtin_memcpy(p.a, windows + (at - positions.begin), sizeof(p.a));
      p.ahead = group < 4 ? p.b + piece * (kPanel + 16 * group) : p.a[p.rows - 1] + p.offset + line;
      p.c = y.data + at * y.channels + panel * kPanel;
      p.residual = completes && y.residual ? y.residual + (p.c - y.data) : nullptr;
      if (done > 0) {
        p.accumulate();
      }
      multiply_columns(p);
      activate_in_memory(p.activation, p.c, p.rows, p.columns, p.c_stride);
    }
    return piece;
  }
};

void direct(Map x, Window window, const float* packed, Output y, int threads) {
  const int64_t border = 2 * window.padding;
  const Scratch copy(border ? x.batch * (x.height + border) * (x.width + border) * x.channels : 0);
  const Direct job{border ? padded(x, window.padding, copy[0], threads) : x, window, packed, y};
  const int64_t positions = x.batch * job.height * job.width, panels = ceil_div(y.channels, kPanel);
  const Blocking blocking(positions, kDirectPositions, panels, threads);
  each_task(blocking.blocks * blocking.splits, threads, [&](int64_t task, int) {
    job.compute(
        {positions, blocking.blocks, task / blocking.splits}, {panels, blocking.splits, task % blocking.splits});
  });
}

} // namespace
} // namespace conv
