// 3x3 convolutions with stride 1 and padding 1, and their gradients, by Winograd's algorithm. It needs a
// quarter of the multiplications. A thread takes a block of tiles at a time: it transforms them, computes one
// matrix product for each of the 36 points, and transforms the results back, all within the cache.
#pragma once

#include "product.h"
#include "tiles.h"

namespace conv {
namespace {

// Transformed filters are four times as large as the weights. Up to this many pairs of channels, all threads
// share one transformed copy. Beyond it, reading that copy from memory would take longer than transforming a
// piece at a time, again for each block, so blocks are larger then.
constexpr int64_t kSharedFilters = 128 * 128;
constexpr int64_t kSharedTiles = 24;
constexpr int64_t kOwnTiles = 96;
// The input channels in one piece of the filters.
constexpr int64_t kPieceDepth = 128;

// A view of 3x3 filters whose output channels are contiguous within a panel.
struct Filters {
  const float* data;
  int64_t panel_stride;
  int64_t tap_stride;
  int64_t input_stride;
};

// Transforms `depth` input channels of the filters at `from` for row `Row` of the points, into six matrices
// [depth, kPanel] that are `stride` floats apart.
template <int Row>
void transform_filters(
    const float* from, const Filters filters, int64_t depth, int64_t columns, float* to, int64_t stride) {
  for (int64_t input = 0; input < depth; ++input, from += filters.input_stride, to += kPanel) {
    for (int64_t column = 0; column < columns; column += kLanes) {
      const Lanes lanes(columns - column);
      transform<Evaluation<3, 4>, Evaluation<3, 4>>(
          [&](int i, int j) { return lanes.load(from + (3 * i + j) * filters.tap_stride + column); },
          [&](int i, int j, Floats value) {
            if (i == Row) {
              store(to + j * stride + column, value);
            }
          });
    }
  }
}

constexpr decltype(&transform_filters<0>) kTransformFilters[kPoints] = {
    transform_filters<0>, transform_filters<1>, transform_filters<2>,
    transform_filters<3>, transform_filters<4>, transform_filters<5>};

// Computes `rows` rows of a product whose C is dense. The rows of A are `stride` floats apart. The first four
// groups of rows prefetch `next`, which is as large as B.
void multiply_rows(Product p, const float* a, int64_t stride, int64_t rows, bool accumulates, const float* next) {
  for (int64_t row = 0, group = 0; row < rows; row += p.rows, p.c += p.rows * kPanel, ++group) {
    p.rows = next_rows(rows - row);
    UNROLLED for (int64_t r = 0; r < kRows; ++r) {
      p.a[r] = a + (row + r) * stride;
    }
    p.ahead = group < 4 ? next + group * p.segments * p.length * 16 : p.b;
    if (accumulates) {
      p.accumulate();
    }
    multiply_columns(p);
  }
}

struct Winograd {
  Map x;
  Filters filters;
  Output y;
  // The floats from the transformed filters of one point to those of the next.
  int64_t filter_stride;
  // The transformed filters, [panels, 36, inputs, kPanel], or null.
  const float* shared;

  int64_t columns(int64_t panel) const {
    return least(kPanel, y.channels - panel * kPanel);
  }

  void transform_piece(int64_t panel, int row, int64_t first, int64_t depth, float* to) const {
    const float* from = filters.data + panel * filters.panel_stride + first * filters.input_stride;
    kTransformFilters[row](from, filters, depth, columns(panel), to, filter_stride);
  }

  // Multiplies the transformed `inputs` of a block by one panel of the filters.
  void multiply_panel(const Block& block, const float* inputs, int64_t panel, float* piece, float* products) const {
    Product p;
    p.segment_stride = block.panel_stride;
    p.columns = columns(panel);
    for (int64_t first = 0; first < x.channels; first += p.segments * p.length) {
      p.length = least(kPanel, x.channels - first);
      p.segments = least(kPieceDepth, x.channels - first) / p.length;
      for (int point = 0; point < kSquare; ++point) {
        if (!shared && point % kPoints == 0) {
          transform_piece(panel, point / kPoints, first, p.segments * p.length, piece);
        }
        p.b = shared ? shared + (panel * kSquare + point) * filter_stride + first * kPanel
                     : piece + point % kPoints * filter_stride;
        p.c = products + point * block.point_stride;
        const float* a = inputs + first / kPanel * block.panel_stride + point * block.point_stride;
        multiply_rows(p, a, kPanel, block.rows[point], first > 0, shared ? p.b + filter_stride : a + block.point_stride);
      }
    }
  }
};

void convolve(Map x, Filters filters, Output y, int threads) {
  const int64_t panels = ceil_div(y.channels, kPanel), tiles = count_tiles(x);
  const bool shares = x.channels * y.channels <= kSharedFilters;
  const int64_t stride = (shares ? x.channels : kPieceDepth) * kPanel + 16;
  const Scratch shared(shares ? panels * kSquare * stride : 0), pieces(shares ? 0 : kPoints * stride, threads);
  const Winograd job{x, filters, y, stride, shares ? shared[0] : nullptr};
  each_task(shares ? panels * kPoints : 0, threads, [&](int64_t task, int) {
    job.transform_piece(task / kPoints, task % kPoints, 0, x.channels, shared[0] + task * kPoints * stride);
  });
  const Blocking blocking(tiles, shares ? kSharedTiles : kOwnTiles, panels, threads);
  const int64_t panel_floats = panel_size(ceil_div(tiles, blocking.blocks));
  const Scratch inputs(ceil_div(x.channels, kPanel) * panel_floats, threads), products(panel_floats, threads);
  const Scratch zeros(x.channels);
  fill_zeros(zeros[0], x.channels);
  each_task(blocking.blocks * blocking.splits, threads, [&](int64_t task, int thread) {
    const Block block(x, {tiles, blocking.blocks, task / blocking.splits});
    each_tile<GatherInput>(block, Source{x, 0, x.channels, zeros[0], inputs[thread], block.panel_stride});
    const Range own(panels, blocking.splits, task % blocking.splits);
    for (int64_t panel = own.begin; panel < own.end; ++panel) {
      job.multiply_panel(block, inputs[thread], panel, pieces[thread], products[thread]);
      each_tile<ScatterOutput>(block, Destination{products[thread], panel * kPanel, x.height, x.width, y});
    }
  });
}

void winograd(Map x, const float* packed, Output y, int threads) {
  convolve(x, {packed, 9 * x.channels * kPanel, x.channels * kPanel, kPanel}, y, threads);
}

// The input's gradient is the convolution with the filters rotated by 180 degrees, and with their input and
// output channels swapped. The weights already have the layout for that.
void winograd_input_gradient(Map grad, const float* weight, int64_t inputs, float* out, int threads) {
  const Filters rotated{weight + 8 * inputs, kPanel, -inputs, 9 * inputs};
  convolve(grad, rotated, {out, inputs, nullptr, nullptr, Activation::kNone}, threads);
}

// Adds one block's part to the gradient of `outputs` filters at `to`, for `columns` of their `inputs` channels.
// For each point, that is the product of the transposed output gradients and the inputs, summed over tiles.
void add_filter_gradients(
    const Block& block, const float* grads, const float* values, int64_t outputs, int64_t columns,
    float* sums, float* to, int64_t inputs) {
  constexpr int64_t stride = panel_size(kPanel) / kSquare;
  Product p;
  p.step = kPanel;
  p.columns = columns;
  for (int point = 0; point < kSquare; ++point) {
    p.length = block.rows[point];
    p.b = values + point * block.point_stride;
    p.c = sums + point * stride;
    multiply_rows(p, grads + point * block.point_stride, 1, outputs, false, grads + (point + 1) * block.point_stride);
  }
  for (int64_t output = 0; output < outputs; ++output, sums += kPanel, to += 9 * inputs) {
    for (int64_t column = 0; column < columns; column += kLanes) {
      const Lanes lanes(columns - column);
      transform<Combination<3, 4>, Combination<3, 4>>(
          [&](int i, int j) { return lanes.load(sums + (i * kPoints + j) * stride + column); },
          [&](int i, int j, Floats value) {
            float* at = to + (3 * i + j) * inputs + column;
            __builtin_prefetch(at + 18 * inputs, 1, 2);
            lanes.store(at, lanes.load(at) + value);
          });
    }
  }
}

void winograd_weight_gradient(Map x, Map grad, float* out, int threads) {
  const int64_t inputs = x.channels, outputs = grad.channels, size = 9 * inputs * outputs;
  const int64_t panels = ceil_div(inputs, kPanel), tiles = count_tiles(x);
  const Blocking blocking(tiles, kMostTiles, panels, threads);
  // Each part sums its own blocks into its own copy of the gradient. The first copy is the result.
  const int64_t parts = least(blocking.blocks, ceil_div(threads, blocking.splits));
  const int64_t panel_floats = panel_size(ceil_div(tiles, blocking.blocks));
  const Scratch copies(size, parts - 1), zeros(inputs + outputs), sums(panel_size(kPanel), threads);
  const Scratch grads(ceil_div(outputs, kPanel) * panel_floats, threads), values(panel_floats, threads);
  fill_zeros(zeros[0], inputs + outputs);
  const auto copy = [&](int64_t part) { return part == 0 ? out : copies[part - 1]; };
  each_task(parts, threads, [&](int64_t part, int) { fill_zeros(copy(part), size); });
  each_task(parts * blocking.splits, threads, [&](int64_t task, int thread) {
    const int64_t part = task / blocking.splits;
    const Range blocks(blocking.blocks, parts, part), own(panels, blocking.splits, task % blocking.splits);
    for (int64_t index = blocks.begin; index < blocks.end; ++index) {
      const Block block(x, {tiles, blocking.blocks, index});
      each_tile<GatherOutputGradient>(block, Source{grad, 0, outputs, zeros[0], grads[thread], block.panel_stride});
      for (int64_t first = own.begin * kPanel; first < own.end * kPanel; first += kPanel) {
        const int64_t end = least(first + kPanel, inputs);
        each_tile<GatherInput>(block, Source{x, first, end, zeros[0], values[thread], 0});
        for (int64_t output = 0; output < outputs; output += kPanel) {
          add_filter_gradients(
              block, grads[thread] + output / kPanel * block.panel_stride, values[thread],
              least(kPanel, outputs - output), end - first, sums[thread],
              copy(part) + output * 9 * inputs + first, inputs);
        }
      }
    }
  });
  each_task(parts > 1 ? outputs : 0, threads, [&](int64_t output, int) {
    for (int64_t part = 1; part < parts; ++part) {
      for (int64_t at = output * 9 * inputs; at < (output + 1) * 9 * inputs; ++at) {
        out[at] += copies[part - 1][at];
      }
    }
  });
}

} // namespace
} // namespace conv
