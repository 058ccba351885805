// Multiplies each channel of an image by a factor, as LayerScale and squeeze-and-excitation do.
#pragma once

#include "kernels.h"
#include "tasks.h"

namespace conv {
namespace {

// The most positions of an image in one task.
constexpr int64_t kScalePositions = 128;

void scale(Map x, const float* factors, const float* residual, float* y, int threads) {
  const int64_t channels = x.channels, positions = x.height * x.width, parts = ceil_div(positions, kScalePositions);
  each_task(x.batch * parts, threads, [=](int64_t task, int) {
    const int64_t image = task / parts;
    const Range own(positions, parts, task % parts);
    for (int64_t position = own.begin; position < own.end; ++position) {
      const int64_t at = (image * positions + position) * channels;
      for (int64_t c = 0; c < channels; c += kLanes) {
        const Lanes lanes(channels - c);
        const Floats value = lanes.load(x.data + at + c), factor = lanes.load(factors + image * channels + c);
        lanes.store(y + at + c, residual ? multiply_add(value, factor, lanes.load(residual + at + c)) : value * factor);
      }
    }
  });
}

void scale_gradients(Map x, const float* factors, const float* grad, float* x_grad, float* factors_grad, int threads) {
  const int64_t channels = x.channels, positions = x.height * x.width, parts = ceil_div(positions, kScalePositions);
  const Scratch sums(channels, x.batch * parts);
  each_task(x.batch * parts, threads, [&, x, channels](int64_t task, int) {
    const int64_t image = task / parts;
    const Range own(positions, parts, task % parts);
    const float *factor = factors + image * channels, *from = grad;
    float *sum = sums[task], *to = x_grad;
    fill_zeros(sum, ceil_div(channels, kLanes) * kLanes);
    for (int64_t position = own.begin; position < own.end; ++position) {
      const int64_t at = (image * positions + position) * channels;
      for (int64_t c = 0; c < channels; c += kLanes) {
        const Lanes lanes(channels - c);
        const Floats value = lanes.load(from + at + c);
        store(sum + c, multiply_add(value, lanes.load(x.data + at + c), load(sum + c)));
        lanes.store(to + at + c, value * lanes.load(factor + c));
      }
    }
  });
  for (int64_t image = 0; image < x.batch; ++image) {
    add_parts(sums[image * parts], parts, sums[1] - sums[0], channels, factors_grad + image * channels, 1);
  }
}

} // namespace
} // namespace conv
