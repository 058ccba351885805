// A convolution on small maps as one matrix product for each tap of its window. A product has only the positions at
// which its tap lies inside the image, so nothing is multiplied with padding. On a map of 2x2, that leaves 4 of 9
// multiplications. The taps are added in their order, and read and write the weights in place.
#pragma once

#include "matmul.h"

namespace conv {
namespace {

// Along one side of a map, the outputs at which a tap lies inside the image, and the first input that it reads.
struct Span {
  int64_t output;
  int64_t input;
  int64_t count;

  Span(int64_t inputs, int64_t outputs, Window window, int64_t tap)
      : output(ceil_div(greatest(0, window.padding - tap), window.stride)),
        input(output * window.stride + tap - window.padding),
        count(greatest(0, least(outputs - output, ceil_div(inputs - input, window.stride)))) {}
};

// The same positions of each image of a map. As a matrix, they have one row each.
struct Grid {
  Map map;
  int64_t top;
  int64_t left;
  int64_t down;
  int64_t across;
  int64_t step;

  int64_t rows() const {
    return map.batch * down * across;
  }

  // Calls body(offset in the map, offset in the matrix, lanes) for each vector.
  template <typename Body>
  void each(int threads, Body body) const {
    each_task(map.batch * down, threads, [&](int64_t task, int) {
      const int64_t channels = map.channels, line = task / down * map.height + top + task % down * step;
      for (int64_t column = 0; column < across; ++column) {
        const int64_t position = (line * map.width + left + column * step) * channels;
        const int64_t row = (task * across + column) * channels;
        each_vector(channels, [=](int64_t c, auto lanes) { body(position + c, row + c, lanes); });
      }
    });
  }

  // Returns the matrix. It is copied to `to`, unless it is the whole map.
  Matrix gather(float* to, int threads) const {
    const float* from = map.data;
    if (down == map.height && across == map.width) {
      return {from, rows(), map.channels};
    }
    each(threads, [=](int64_t at, int64_t row, auto lanes) { lanes.store(to + row, lanes.load(from + at)); });
    return {to, rows(), map.channels};
  }

  // Adds a matrix to these positions of `to`, which has the shape of the map.
  void add(const float* from, float* to, int threads) const {
    each(threads, [=](int64_t at, int64_t row, auto lanes) {
      lanes.store(to + at, lanes.load(to + at) + lanes.load(from + row));
    });
  }
};

// The inputs that one tap reads, the outputs that it adds to, and its weights [outputs, inputs].
struct Tap {
  Grid inputs;
  Grid outputs;
  Matrix weight;
};

Tap tap_of(Map x, Map y, Window window, const float* weight, int64_t index) {
  const Span down(x.height, y.height, window, index / window.kernel);
  const Span across(x.width, y.width, window, index % window.kernel);
  return {
      {x, down.input, across.input, down.count, across.count, window.stride},
      {y, down.output, across.output, down.count, across.count, 1},
      {weight + index * x.channels, y.channels, x.channels, false, window.kernel * window.kernel * x.channels}};
}

void by_taps(Map x, Window window, const float* weight, int64_t outputs, float* out, int threads) {
  const Map y{out, x.batch, window.outputs(x.height), window.outputs(x.width), outputs};
  const int64_t positions = y.batch * y.height * y.width;
  const Scratch inputs(positions * x.channels), products(positions * outputs);
  fill_zeros(out, positions * outputs);
  for (int64_t index = 0; index < window.kernel * window.kernel; ++index) {
    if (const Tap tap = tap_of(x, y, window, weight, index); tap.inputs.rows() > 0) {
      matmul(tap.inputs.gather(inputs[0], threads), tap.weight.t(), {products[0]}, threads);
      tap.outputs.add(products[0], out, threads);
    }
  }
}

void by_taps_gradients(
    Map x, Map grad, Window window, const float* weight, float* x_grad, float* weight_grad, int threads) {
  const int64_t positions = grad.batch * grad.height * grad.width;
  const Scratch inputs(positions * x.channels), outputs(positions * grad.channels);
  if (x_grad) {
    fill_zeros(x_grad, x.batch * x.height * x.width * x.channels);
  }
  for (int64_t index = 0; index < window.kernel * window.kernel; ++index) {
    const Tap tap = tap_of(x, grad, window, weight, index);
    if (tap.inputs.rows() == 0) {
      for (int64_t output = 0; weight_grad && output < grad.channels; ++output) {
        fill_zeros(weight_grad + output * tap.weight.stride + index * x.channels, x.channels);
      }
      continue;
    }
    const Matrix grads = tap.outputs.gather(outputs[0], threads);
    if (weight_grad) {
      Result result{weight_grad + index * x.channels};
      result.stride = tap.weight.stride;
      multiply_parts(grads.t(), tap.inputs.gather(inputs[0], threads), result, nullptr, 1, 0, threads);
    }
    if (x_grad) {
      matmul(grads, tap.weight, {inputs[0]}, threads);
      tap.inputs.add(inputs[0], x_grad, threads);
    }
  }
}

} // namespace
} // namespace conv
