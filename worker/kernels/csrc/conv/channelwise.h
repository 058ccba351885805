// The layers without a matrix product: depthwise convolution, layer normalization and average pooling.
#pragma once

#include "activation.h"
#include "tasks.h"

namespace conv {
namespace {

// The outputs of one row that a depthwise convolution computes together, so that they share their loads.
constexpr int64_t kDepthwiseRun = 7;

// Computes one vector of channels of `count` outputs. `line` is the image's first row under the windows, which cover
// `rows` of its rows from column `left` on. Unless `Inside`, columns are checked against `width`.
template <int Kernel, int Stride, bool Inside>
INLINED void depthwise_run(
    const float* line, int64_t rows, int64_t left, int64_t width, int64_t channels, Lanes lanes,
    const float* weight, Floats bias, Activation activation, float* y, int64_t count) {
  Floats sums[kDepthwiseRun];
  UNROLLED for (Floats& sum : sums) {
    sum = bias;
  }
  for (int64_t row = 0; row < rows; ++row) {
    Floats taps[Kernel];
    UNROLLED for (Floats& tap : taps) {
      tap = lanes.load(weight);
      advance(weight, channels);
    }
    const float* in = line + (row * width + left) * channels;
    UNROLLED for (int column = 0; column < (kDepthwiseRun - 1) * Stride + Kernel; ++column, advance(in, channels)) {
      // As an unsigned number, a negative column exceeds the width too.
      if (!Inside && static_cast<uint64_t>(left + column) >= static_cast<uint64_t>(width)) {
        continue;
      }
      const Floats value = lanes.load(in);
      UNROLLED for (int out = 0; out < kDepthwiseRun; ++out) {
        if (const int tap = column - out * Stride; tap >= 0 && tap < Kernel) {
          sums[out] = multiply_add(value, taps[tap], sums[out]);
        }
      }
    }
  }
  activate_in_registers(activation, sums);
  UNROLLED for (int out = 0; out < kDepthwiseRun; ++out, advance(y, channels)) {
    if (Inside || out < count) {
      lanes.store(y, sums[out]);
    }
  }
}

template <int Kernel, int Stride>
void depthwise_of(Map x, int64_t padding, const float* weight, Output y, int threads) {
  const int64_t height = (x.height + 2 * padding - Kernel) / Stride + 1;
  const int64_t width = (x.width + 2 * padding - Kernel) / Stride + 1, channels = x.channels;
  constexpr int64_t kAhead = (kDepthwiseRun - 1) * Stride + Kernel;
  each_task(x.batch * height, threads, [=](int64_t task, int) {
    const int64_t image = task / height, top = task % height * Stride - padding;
    const int64_t skipped = top < 0 ? -top : 0, rows = least(Kernel, x.height - top) - skipped;
    const float* taps = weight + skipped * Kernel * channels;
    for (int64_t first = 0; first < width; first += kDepthwiseRun) {
      const int64_t left = first * Stride - padding, count = least(kDepthwiseRun, width - first);
      const bool inside = left >= 0 && left + (kDepthwiseRun - 1) * Stride + Kernel <= x.width;
      const float* line = x.data + (image * x.height + top + skipped) * x.width * channels;
      float* out = y.data + (task * width + first) * channels;
      for (int64_t c = 0; c < channels; c += kLanes) {
        const Lanes lanes(channels - c);
        const Floats bias = lanes.load(y.bias + c);
        // The rows that the previous row of outputs has not read, and the outputs, of the next run.
        UNROLLED for (int row = 1; row <= Stride; ++row) {
          prefetch_positions<kDepthwiseRun * Stride>(line + (greatest(rows - row, 0) * x.width + left + kAhead) * channels, c);
        }
        prefetch_positions<kDepthwiseRun>(out + kDepthwiseRun * channels, c);
        if (inside) {
          depthwise_run<Kernel, Stride, true>(
              line + c, rows, left, x.width, channels, lanes, taps + c, bias, y.activation, out + c, count);
        } else {
          depthwise_run<Kernel, Stride, false>(
              line + c, rows, left, x.width, channels, lanes, taps + c, bias, y.activation, out + c, count);
        }
      }
      activate_in_memory(y.activation, out, 1, count * channels, 0);
    }
  });
}

void depthwise(Map x, Window window, const float* weight, Output y, int threads) {
  constexpr decltype(&depthwise_of<3, 1>) instances[3][2] = {
      {depthwise_of<3, 1>, depthwise_of<3, 2>},
      {depthwise_of<5, 1>, depthwise_of<5, 2>},
      {depthwise_of<7, 1>, depthwise_of<7, 2>}};
  instances[window.kernel / 2 - 1][window.stride - 1](x, window.padding, weight, y, threads);
}

void layer_norm(Map x, const float* weight, const float* bias, float epsilon, float* y, int threads) {
  const int64_t channels = x.channels;
  each_task(x.batch * x.height * x.width, threads, [=](int64_t position, int) {
    const float* in = x.data + position * channels;
    Floats sums{}, squares{};
    for (int64_t c = 0; c < channels; c += kLanes) {
      sums += Lanes(channels - c).load(in + c);
    }
    const float average = sum_of_lanes(sums) / channels;
    float averages[kLanes];
    store(averages, splat(average));
    for (int64_t c = 0; c < channels; c += kLanes) {
      const Lanes lanes(channels - c);
      const Floats deviation = lanes.load(in + c) - lanes.load(averages);
      squares += deviation * deviation;
    }
    const float scale = 1 / __builtin_sqrtf(sum_of_lanes(squares) / channels + epsilon);
    for (int64_t c = 0; c < channels; c += kLanes) {
      const Lanes lanes(channels - c);
      const Floats normalized = (lanes.load(in + c) - average) * scale;
      lanes.store(y + position * channels + c, normalized * lanes.load(weight + c) + lanes.load(bias + c));
    }
  });
}

void mean(Map x, float* y, int threads) {
  const int64_t channels = x.channels;
  const float share = 1.f / (x.height * x.width);
  each_task(x.batch, threads, [=](int64_t image, int) {
    float* out = y + image * channels;
    fill_zeros(out, channels);
    for (int64_t row = 0; row < x.height; ++row) {
      const float* in = x.data + (image * x.height + row) * x.width * channels;
      for (int64_t c = 0; c < channels; c += kLanes) {
        const Lanes lanes(channels - c);
        Floats sum{};
        for (int64_t column = 0; column < x.width; ++column) {
          // Prefetch the next row, in the order of memory.
          __builtin_prefetch(in + (channels + c) * x.width + column * kLanes);
          sum += lanes.load(in + column * channels + c);
        }
        lanes.store(out + c, lanes.load(out + c) + sum * share);
      }
    }
  });
}

} // namespace
} // namespace conv
