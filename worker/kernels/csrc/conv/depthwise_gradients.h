// The gradients of a depthwise convolution with a padding of half its kernel. Like the forward pass in
// channelwise.h, they work on runs of one row, and skip the padding, which is most of a window on a small map.
#pragma once

#include "kernels.h"
#include "tasks.h"

namespace conv {
namespace {

// The positions of a run. With the taps of one row and one loaded value, they fit into 16 registers.
constexpr int kGradientRun = 8;

// Computes one vector of channels for the run of inputs that starts at `row` and `left`, a multiple of the stride.
// `grad` is one image. Unless `Inside`, columns are checked against its width.
template <int Kernel, int Stride, bool Inside>
INLINED void input_gradient_run(
    const Map grad, int64_t row, int64_t left, Lanes lanes, const float* weight, float* out, int64_t count) {
  constexpr int kPadding = Kernel / 2;
  const int64_t channels = grad.channels, origin = left / Stride;
  const int64_t top = greatest(0, row - kPadding + Stride - 1) / Stride;
  const int64_t bottom = least(grad.height - 1, (row + kPadding) / Stride);
  Floats sums[kGradientRun] = {};
  for (int64_t source = top; source <= bottom; ++source) {
    const float* line = grad.data + (source * grad.width + origin) * channels;
    const float* from = weight + (row + kPadding - source * Stride) * Kernel * channels;
    Floats taps[Kernel];
    UNROLLED for (int tap = 0; tap < Kernel; ++tap) {
      taps[tap] = lanes.load(from + tap * channels);
    }
    UNROLLED for (int column = -kPadding / Stride; column <= (kGradientRun - 1 + kPadding) / Stride; ++column) {
      if (!Inside && (origin + column < 0 || origin + column >= grad.width)) {
        continue;
      }
      const Floats value = lanes.load(line + column * channels);
      UNROLLED for (int input = 0; input < kGradientRun; ++input) {
        if (const int tap = input + kPadding - column * Stride; tap >= 0 && tap < Kernel) {
          sums[input] = multiply_add(value, taps[tap], sums[input]);
        }
      }
    }
  }
  UNROLLED for (int input = 0; input < kGradientRun; ++input) {
    if (input < count) {
      lanes.store(out + input * channels, sums[input]);
    }
  }
}

template <int Kernel, int Stride>
void input_gradient_of(Map grad, const float* weight, int64_t height, int64_t width, float* out, int threads) {
  const int64_t channels = grad.channels;
  each_task(grad.batch * height, threads, [=](int64_t task, int) {
    const float* image = grad.data + task / height * grad.height * grad.width * channels;
    const int64_t row = task % height;
    const float* newest = image + (row + Kernel / 2) / Stride * grad.width * channels;
    for (int64_t left = 0; left < width; left += kGradientRun) {
      const bool inside = left > 0 && (left + kGradientRun - 1 + Kernel / 2) / Stride < grad.width;
      for (int64_t c = 0; c < channels; c += kLanes) {
        const Map from{image + c, 1, grad.height, grad.width, channels};
        const Lanes lanes(channels - c);
        float* to = out + (task * width + left) * channels + c;
        prefetch_positions<kGradientRun / Stride>(newest + (left + kGradientRun + Kernel / 2) / Stride * channels, c);
        prefetch_positions<kGradientRun>(to - c + kGradientRun * channels, c);
        inside ? input_gradient_run<Kernel, Stride, true>(from, row, left, lanes, weight + c, to, width - left)
               : input_gradient_run<Kernel, Stride, false>(from, row, left, lanes, weight + c, to, width - left);
      }
    }
  });
}

void depthwise_input_gradient(
    Map grad, Window window, const float* weight, int64_t height, int64_t width, float* out, int threads) {
  constexpr decltype(&input_gradient_of<3, 1>) instances[3][2] = {
      {input_gradient_of<3, 1>, input_gradient_of<3, 2>},
      {input_gradient_of<5, 1>, input_gradient_of<5, 2>},
      {input_gradient_of<7, 1>, input_gradient_of<7, 2>}};
  instances[window.kernel / 2 - 1][window.stride - 1](grad, weight, height, width, out, threads);
}

// Adds the part of a run of `count` outputs to `sums`, which is [Kernel * Kernel + 1, kLanes]. Their first window
// starts at `top` and `left` of the image `x`. Unless `Inside`, columns are checked against its width.
template <int Kernel, int Stride, bool Inside>
INLINED void weight_gradient_run(
    const Map x, int64_t top, int64_t left, Lanes lanes, const float* grad, int64_t count, float* sums) {
  const int64_t channels = x.channels;
  Floats grads[kGradientRun], total{};
  UNROLLED for (int out = 0; out < kGradientRun; ++out) {
    grads[out] = Inside || out < count ? lanes.load(grad + out * channels) : Floats{};
    total += grads[out];
  }
  float* const bias = sums + Kernel * Kernel * kLanes;
  store(bias, load(bias) + total);
  for (int64_t row = greatest(0, -top); row < least(Kernel, x.height - top); ++row) {
    const float* line = x.data + ((top + row) * x.width + left) * channels;
    Floats taps[Kernel] = {};
    UNROLLED for (int column = 0; column < (kGradientRun - 1) * Stride + Kernel; ++column) {
      if (!Inside && (left + column < 0 || left + column >= x.width)) {
        continue;
      }
      const Floats value = lanes.load(line + column * channels);
      UNROLLED for (int out = 0; out < kGradientRun; ++out) {
        if (const int tap = column - out * Stride; tap >= 0 && tap < Kernel) {
          taps[tap] = multiply_add(value, grads[out], taps[tap]);
        }
      }
    }
    UNROLLED for (int tap = 0; tap < Kernel; ++tap) {
      float* sum = sums + (row * Kernel + tap) * kLanes;
      store(sum, load(sum) + taps[tap]);
    }
  }
}

// Adds a range of the rows of all images, for a range of the vectors of channels. `sums` has all vectors.
template <int Kernel, int Stride>
void add_weight_gradient(Map x, Map grad, Range rows, Range vectors, float* sums) {
  const int64_t channels = x.channels;
  for (int64_t row = rows.begin; row < rows.end; ++row) {
    const float* image = x.data + row / grad.height * x.height * x.width * channels;
    const int64_t top = row % grad.height * Stride - Kernel / 2;
    for (int64_t first = 0; first < grad.width; first += kGradientRun) {
      const int64_t left = first * Stride - Kernel / 2, count = grad.width - first;
      const bool inside = left >= 0 && left + (kGradientRun - 1) * Stride + Kernel <= x.width;
      for (int64_t c = vectors.begin * kLanes; c < vectors.end * kLanes; c += kLanes) {
        const Map from{image + c, 1, x.height, x.width, channels};
        const Lanes lanes(channels - c);
        const float* run = grad.data + (row * grad.width + first) * channels + c;
        float* to = sums + c * (Kernel * Kernel + 1);
        UNROLLED for (int last = 1; last <= Stride; ++last) {
          const int64_t ahead = (top + Kernel - last) * x.width + left + (kGradientRun - 1) * Stride + Kernel;
          prefetch_positions<kGradientRun * Stride>(image + ahead * channels, c);
        }
        prefetch_positions<kGradientRun>(run - c + kGradientRun * channels, c);
        inside ? weight_gradient_run<Kernel, Stride, true>(from, top, left, lanes, run, count, to)
               : weight_gradient_run<Kernel, Stride, false>(from, top, left, lanes, run, count, to);
      }
    }
  }
}

// The rows are divided into parts by the shape alone. Only the division of the channels follows the threads.
void depthwise_weight_gradient(Map x, Map grad, Window window, float* out, int threads) {
  constexpr decltype(&add_weight_gradient<3, 1>) instances[3][2] = {
      {add_weight_gradient<3, 1>, add_weight_gradient<3, 2>},
      {add_weight_gradient<5, 1>, add_weight_gradient<5, 2>},
      {add_weight_gradient<7, 1>, add_weight_gradient<7, 2>}};
  const auto add = instances[window.kernel / 2 - 1][window.stride - 1];
  const int64_t rows = grad.batch * grad.height, vectors = ceil_div(x.channels, kLanes);
  const int64_t parts = least(least(32, rows), ceil_div(rows * grad.width, 512));
  const int64_t splits = least(vectors, parts < 4 * threads && parts % threads != 0 ? threads : 1);
  const int64_t taps = window.kernel * window.kernel + 1, floats = taps * kLanes;
  const Scratch sums(vectors * floats, parts);
  each_task(parts * splits, threads, [&](int64_t task, int) {
    const Range own(vectors, splits, task % splits);
    fill_zeros(sums[task / splits] + own.begin * floats, (own.end - own.begin) * floats);
    add(x, grad, {rows, parts, task / splits}, own, sums[task / splits]);
  });
  each_task(vectors, threads, [&](int64_t vector, int) {
    const Lanes lanes(x.channels - vector * kLanes);
    for (int64_t tap = 0; tap < taps; ++tap) {
      Floats sum{};
      for (int64_t part = 0; part < parts; ++part) {
        sum += load(sums[part] + vector * floats + tap * kLanes);
      }
      lanes.store(out + tap * x.channels + vector * kLanes, sum);
    }
  });
}

} // namespace
} // namespace conv
