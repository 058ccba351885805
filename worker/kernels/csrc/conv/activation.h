// Activation functions on vectors. NaN passes all of them, as in libtorch, to stay visible.
#pragma once

#include "kernels.h"
#include "vector.h"

namespace conv {
namespace {

INLINED Floats clamp(Floats x, float low, float high) {
  return at_most(at_least(x, low), high);
}

INLINED Floats relu(Floats x) {
  return at_least(x, 0);
}

// Evaluates a polynomial by Horner's rule. The constant coefficient comes first.
template <typename... Rest>
INLINED Floats polynomial(Floats x, float first, Rest... rest) {
  if constexpr (sizeof...(rest) == 0) {
    return splat(first);
  } else {
    return multiply_add(polynomial(x, rest...), x, splat(first));
  }
}

// Returns 2^x for |x| up to 126, and infinity for 128. The polynomial is a fit on [-0.5, 0.5], with a relative
// error of 8e-8.
INLINED Floats power_of_two(Floats x) {
  // Adding 1.5 * 2^23 rounds to an integer, which is then in the low bits.
  const Floats shifted = x + 12582912.f;
  const Floats fraction = polynomial(
      x - (shifted - 12582912.f), 1.00000007f, 0.693146949f, 0.24022121f, 0.0555074285f, 0.00967549814f,
      0.00132670091f);
  return fraction * (Floats)(((Ints)shifted + 127) << 23);
}

// GELU(x) = ReLU(x) - |x| Q(|x|), where Q is the tail of the normal distribution. The polynomial is a fit of
// log2 Q on [0, 6], with which the absolute error of GELU is 1e-7.
INLINED Floats gelu(Floats x) {
  const Floats size = at_most(magnitude(x), 6);
  const Floats exponent = polynomial(
      size, -0.9999991f, -1.15114494f, -0.45893477f, -0.0532052519f, 0.00795391297f, -0.000732370644f,
      2.9048725e-05f);
  return relu(x) - size * power_of_two(exponent);
}

// The value of an activation function and its derivative.
struct Tangent {
  Floats value;
  Floats slope;
};

// The derivative of GELU is Q(|x|) - |x| φ(x) for a negative x, and 1 minus that otherwise. Formula 26.2.17 of
// Abramowitz and Stegun gives Q / φ, so one exponential serves both, with an error in Q of 8e-8. Beyond 6, the
// results are those of ReLU, so that an inactive unit has a gradient of exactly zero.
INLINED Tangent gelu_tangent(Floats x) {
  const Ints far = magnitude(x) > 6;
  const Floats size = (Floats)((Ints)magnitude(x) & ~far), t = 1 / multiply_add(size, splat(0.2316419f), splat(1));
  const Floats exponent = multiply_add(x * -0.72134752f, x, splat(-1.32574806f));
  const Floats density = (Floats)((Ints)power_of_two(exponent) & ~far);
  const Floats ratio = t * polynomial(t, 0.31938153f, -0.356563782f, 1.781477937f, -1.821255978f, 1.330274429f);
  const Floats slope = density * (ratio - size);
  return {multiply_add(-density, size * ratio, relu(x)), x < 0 ? slope : 1 - slope};
}

INLINED Floats sigmoid(Floats x) {
  return 1 / (1 + power_of_two(clamp(x * -1.44269504f, -100, 128)));
}

INLINED Floats hardsigmoid(Floats x) {
  return clamp(multiply_add(x, splat(1.f / 6), splat(0.5f)), 0, 1);
}

INLINED Tangent silu_tangent(Floats x) {
  const Floats gate = sigmoid(x), value = x * gate;
  return {value, multiply_add(value, 1 - gate, gate)};
}

INLINED Tangent hardswish_tangent(Floats x) {
  const Floats inner = multiply_add(x, splat(1.f / 3), splat(0.5f));
  return {x * hardsigmoid(x), x <= -3 ? Floats{} : x >= 3 ? splat(1) : inner};
}

// Applies ReLU or Hardswish to sums that are still in registers. The other activations need too many registers,
// and are left to `activate_in_memory`.
template <int Count>
INLINED void activate_in_registers(Activation activation, Floats (&values)[Count]) {
  if (activation == Activation::kRelu) {
    UNROLLED for (Floats& value : values) {
      value = relu(value);
    }
  } else if (activation == Activation::kHardswish) {
    UNROLLED for (Floats& value : values) {
      value *= hardsigmoid(value);
    }
  }
}

// Applies the other activations in place to a matrix whose rows are `stride` floats apart.
void activate_in_memory(Activation activation, float* values, int64_t rows, int64_t columns, int64_t stride) {
  const auto each = [=](auto function) {
    for (int64_t column = 0; column < columns; column += kLanes) {
      const Lanes lanes(columns - column);
      for (int64_t row = 0; row < rows; ++row) {
        float* at = values + row * stride + column;
        lanes.store(at, function(lanes.load(at)));
      }
    }
  };
  switch (activation) {
    case Activation::kNone:
    case Activation::kRelu:
    case Activation::kHardswish:
      return;
    case Activation::kGelu:
      return each([](Floats x) { return gelu(x); });
    case Activation::kSilu:
      return each([](Floats x) { return x * sigmoid(x); });
    case Activation::kSigmoid:
      return each([](Floats x) { return sigmoid(x); });
    case Activation::kHardsigmoid:
      return each([](Floats x) { return hardsigmoid(x); });
  }
}

} // namespace
} // namespace conv
