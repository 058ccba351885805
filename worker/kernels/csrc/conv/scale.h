// Multiplies each channel of an image by a factor, as LayerScale and squeeze-and-excitation do.
#pragma once

#include "kernels.h"
#include "tasks.h"

namespace conv {
namespace {

// The most positions of an image in one task.
constexpr int64_t kScalePositions = 128;

// The arguments are values, because the compiler must assume that a store changes what a lambda captures.
__attribute__((noinline)) void scale_rows(Matrix x, const float* factors, const float* residual, float* y) {
  for (int64_t at = 0; at < x.rows * x.columns; at += x.columns) {
    each_vector(x.columns, [&](int64_t c, auto lanes) {
      prefetch_stream(x.data + at + c);
      prefetch_stream(y + at + c);
      const Floats value = lanes.load(x.data + at + c), factor = lanes.load(factors + c);
      lanes.store(y + at + c, residual ? multiply_add(value, factor, lanes.load(residual + at + c)) : value * factor);
    });
  }
}

__attribute__((noinline)) void scale_gradient_rows(
    Matrix x, const float* factors, const float* grad, float* x_grad, float* sums) {
  fill_zeros(sums, x.columns);
  for (int64_t at = 0; at < x.rows * x.columns; at += x.columns) {
    each_vector(x.columns, [&](int64_t c, auto lanes) {
      prefetch_stream(x.data + at + c);
      prefetch_stream(grad + at + c);
      prefetch_stream(x_grad + at + c);
      const Floats value = lanes.load(grad + at + c);
      lanes.store(sums + c, multiply_add(value, lanes.load(x.data + at + c), lanes.load(sums + c)));
      lanes.store(x_grad + at + c, value * lanes.load(factors + c));
    });
  }
}

// The positions of one task, which all belong to one image.
struct ScaleTask {
  int64_t image;
  // The index of its first value.
  int64_t at;
  Matrix x{};

  static int64_t parts(Map map) {
    return ceil_div(map.height * map.width, kScalePositions);
  }

  ScaleTask(Map map, int64_t task) : image(task / parts(map)) {
    const Range own(map.height * map.width, parts(map), task % parts(map));
    at = (image * map.height * map.width + own.begin) * map.channels;
    x = {map.data + at, own.end - own.begin, map.channels};
  }
};

void scale(Map x, const float* factors, const float* residual, float* y, int threads) {
  each_task(x.batch * ScaleTask::parts(x), threads, [&](int64_t index, int) {
    const ScaleTask task(x, index);
    scale_rows(task.x, factors + task.image * x.channels, residual ? residual + task.at : nullptr, y + task.at);
  });
}

void scale_gradients(Map x, const float* factors, const float* grad, float* x_grad, float* factors_grad, int threads) {
  const int64_t channels = x.channels, parts = ScaleTask::parts(x);
  const Scratch sums(channels, x.batch * parts);
  each_task(x.batch * parts, threads, [&](int64_t index, int) {
    const ScaleTask task(x, index);
    scale_gradient_rows(task.x, factors + task.image * channels, grad + task.at, x_grad + task.at, sums[index]);
  });
  for (int64_t image = 0; image < x.batch; ++image) {
    add_parts(sums[image * parts], parts, sums[1] - sums[0], channels, factors_grad + image * channels, 1);
  }
}

} // namespace
} // namespace conv
