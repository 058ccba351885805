// The inner loops of the fused BatchNorm, on raw memory. They do not depend on libtorch, so that one source
// can be compiled for several instruction sets.
//
// Activations are rows of `channels` values (channels_last: one row is one pixel);
// `channels` is a multiple of kChannelUnit. Statistics and coefficients are float32, one
// per channel.
#pragma once

#include <cstddef>
#include <cstdint>

namespace norm {

constexpr size_t kChannelUnit = 16;

struct Bfloat16 {
  uint16_t bits;
};

// The normalisation as a per-channel affine transform: y = x * scale + shift.
struct Affine {
  const float* scale;
  const float* shift;
};

// dL/dx = slope * g + curve * (x - mean) + offset, where g is dL/dy.
struct InputGradient {
  const float* mean;
  const float* slope;
  const float* curve;
  const float* offset;
};

// The input and output sizes of a 3x3 max pooling with stride 2 and padding 1.
struct PoolShape {
  size_t height;
  size_t width;
  size_t pooled_height;
  size_t pooled_width;
};

// An argmax is a position in the 3x3 window (row * 3 + column). kNowhere marks a value that ReLU zeroed, so
// that no gradient flows.
constexpr uint8_t kNowhere = 255;

// How the backward pass finds the ReLU mask. NaN passes ReLU, as in libtorch, to stay visible.
enum class Relu {
  kNone,
  // Recompute the mask from x * scale + shift.
  kRecompute,
  // Read the mask from the saved output y.
  kOutput,
};

template <typename T>
struct Kernels {
  // Computes each channel's mean over the rows, and the sum of squared deviations from it.
  void (*moments)(const T* x, size_t rows, size_t channels, float* mean, float* squares);

  // y = relu(x * scale + shift + residual); `residual` may be null.
  void (*apply)(
      const T* x, const T* residual, size_t rows, size_t channels, Affine affine, bool relu, T* y);

  // Sums g and g * (x - mean) over the rows, where g is `grad` after the ReLU mask. Only Relu::kOutput reads
  // `y` and writes g to `masked`.
  void (*gradient_sums)(
      const T* x, const T* y, const T* grad, size_t rows, size_t channels, const float* mean,
      Affine affine, Relu relu, float* sums, float* products, T* masked);

  // Computes the gradient of x. With `relu`, the mask is recomputed as for Relu::kRecompute.
  void (*input_gradient)(
      const T* x, const T* grad, size_t rows, size_t channels, InputGradient coefficients,
      Affine affine, bool relu, T* out);

  // Computes one output row of one image: y = max over the window of relu(x * scale + shift). Unless null,
  // `origin` receives each argmax and `chosen` the x at that position.
  void (*pool)(
      const T* image, PoolShape shape, size_t pooled_row, size_t channels, Affine affine, T* y,
      uint8_t* origin, T* chosen);

  // Computes the gradient of one row of x of one image. `grad` and `origin` cover the whole pooled image.
  void (*pool_input_gradient)(
      const T* image, const T* grad, const uint8_t* origin, PoolShape shape, size_t row,
      size_t channels, InputGradient coefficients, T* out);
};

// Returns the fastest kernels that this CPU supports and that libtorch's ATEN_CPU_CAPABILITY (default, avx2
// or avx512) allows.
template <typename T>
const Kernels<T>& kernels();

// Returns the instruction set of the selected kernels: baseline, avx2 or avx512.
const char* instruction_set();

} // namespace norm
