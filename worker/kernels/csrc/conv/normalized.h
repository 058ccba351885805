// The inner loops of BatchNorm followed by SiLU or Hardswish, for ../norm/autograd.cc. The backward pass recomputes
// the activation's input, which is faster than storing it. The channels are a multiple of the vector's lanes.
#pragma once

#include "activation.h"
#include "tasks.h"

namespace conv {
namespace {

// Calls body(function), where function(x) is the Tangent of the activation.
template <typename Body>
INLINED void with_tangent(Activation activation, Body body) {
  if (activation == Activation::kSilu) {
    body([](Floats x) { return silu_tangent(x); });
  } else {
    body([](Floats x) { return hardswish_tangent(x); });
  }
}

void activate_normalized(Matrix x, Normalization norm, float* y) {
  with_tangent(norm.activation, [=](auto tangent) {
    for (int64_t at = 0; at < x.rows * x.columns; at += x.columns) {
      for (int64_t c = 0; c < x.columns; c += kLanes) {
        prefetch_stream(x.data + at + c);
        prefetch_stream(y + at + c);
        store(y + at + c, tangent(multiply_add(load(x.data + at + c), load(norm.scale + c), load(norm.shift + c))).value);
      }
    }
  });
}

void normalized_gradient(Matrix x, Normalization norm, const float* grad, float* out, float* sums, float* products) {
  fill_zeros(sums, x.columns);
  fill_zeros(products, x.columns);
  with_tangent(norm.activation, [=](auto tangent) {
    for (int64_t at = 0; at < x.rows * x.columns; at += x.columns) {
      for (int64_t c = 0; c < x.columns; c += kLanes) {
        prefetch_stream(x.data + at + c);
        prefetch_stream(grad + at + c);
        prefetch_stream(out + at + c);
        const Floats value = load(x.data + at + c);
        const Floats slope = tangent(multiply_add(value, load(norm.scale + c), load(norm.shift + c))).slope;
        const Floats g = load(grad + at + c) * slope;
        store(out + at + c, g);
        store(sums + c, load(sums + c) + g);
        store(products + c, multiply_add(g, value - load(norm.mean + c), load(products + c)));
      }
    }
  });
}

} // namespace
} // namespace conv
