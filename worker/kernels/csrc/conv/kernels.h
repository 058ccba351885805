// Float32 convolutions and other layers, for inference and for training, on raw memory. They do not depend on
// libtorch, so that one source can be compiled for AVX2 and for AVX-512.
//
// Each output value is computed in an order that depends only on the shape of one image. An image therefore
// has the same result in any batch and with any number of threads. The gradient of a parameter is a sum over
// the batch. Only in Winograd's algorithm does its order depend on the number of threads.
#pragma once

#include <cstdint>

namespace conv {

// The number of output channels in one panel of packed weights.
constexpr int64_t kPanel = 64;

// A dense feature map, [batch, height, width, channels].
struct Map {
  const float* data;
  int64_t batch;
  int64_t height;
  int64_t width;
  int64_t channels;
};

// The geometry of a square convolution.
struct Window {
  int64_t kernel;
  int64_t stride;
  int64_t padding;

  // Returns the outputs along a side of `inputs` positions.
  __attribute__((always_inline)) int64_t outputs(int64_t inputs) const {
    return (inputs + 2 * padding - kernel) / stride + 1;
  }
};

// The activation functions of torch.nn with these names. src/fused.rs has the same values.
enum class Activation : int32_t { kNone, kRelu, kGelu, kSilu, kSigmoid, kHardswish, kHardsigmoid };

// Where a convolution writes activation(result + bias + residual), [batch, height, width, channels].
struct Output {
  float* data;
  int64_t channels;
  // Either may be null.
  const float* bias;
  const float* residual;
  Activation activation;
};

// A matrix whose rows are contiguous, or whose columns are if it is `transposed`.
struct Matrix {
  const float* data;
  int64_t rows;
  int64_t columns;
  bool transposed = false;
  // The floats from one contiguous row or column to the next.
  int64_t stride = transposed ? rows : columns;

  Matrix t() const {
    return {data, columns, rows, !transposed, stride};
  }
};

// Where a matrix product writes (A B + bias) * factors. All pointers but `data` may be null.
struct Result {
  float* data;
  // One value for each column.
  const float* bias = nullptr;
  // One value for each element.
  const float* factors = nullptr;
  // If it is not null, GELU is applied to the result, and this matrix receives its derivative.
  float* gelu_derivative = nullptr;
  // The floats from one row to the next in all three matrices, or 0 if they are dense.
  int64_t stride = 0;
};

// BatchNorm as x * scale + shift, with one value of each array per channel, followed by SiLU or Hardswish.
struct Normalization {
  const float* mean;
  const float* scale;
  const float* shift;
  Activation activation;
};

struct Kernels {
  // Packs weights [outputs, depth] into panels, [ceil(outputs / kPanel), depth, kPanel]. The depth of a
  // convolution is [kernel, kernel, inputs].
  void (*pack)(const float* weight, int64_t outputs, int64_t depth, float* packed, int threads);

  // A convolution of any geometry, with packed weights.
  void (*direct)(Map x, Window window, const float* packed, Output y, int threads);

  // A 3x3 convolution with stride 1 and padding 1, with packed weights. The activation is none or ReLU.
  void (*winograd)(Map x, const float* packed, Output y, int threads);
  // Its gradients. Weights and their gradient are [outputs, 3, 3, inputs].
  void (*winograd_input_gradient)(Map grad, const float* weight, int64_t inputs, float* out, int threads);
  void (*winograd_weight_gradient)(Map x, Map grad, float* out, int threads);

  // A depthwise convolution with weights [kernel, kernel, channels], a bias, and no residual. The kernel is 3,
  // 5 or 7, and the stride 1 or 2.
  void (*depthwise)(Map x, Window window, const float* weight, Output y, int threads);

  // Normalizes the channels of each position.
  void (*layer_norm)(Map x, const float* weight, const float* bias, float epsilon, float* y, int threads);

  // Averages each image over its positions: y is [batch, channels].
  void (*mean)(Map x, float* y, int threads);

  // The product of two matrices that change between calls. A must not be transposed.
  void (*matmul)(Matrix a, Matrix b, Result c, int threads);
  // The gradients of a linear layer: gradᵀ x for the weight, and the sums of the columns of `grad` for the bias.
  void (*linear_gradients)(Matrix x, Matrix grad, float* weight, float* bias, int threads);

  // The gradients of `depthwise` with a padding of kernel / 2. The input's is [batch, height, width, channels].
  void (*depthwise_input_gradient)(
      Map grad, Window window, const float* weight, int64_t height, int64_t width, float* out, int threads);
  // The result is [kernel * kernel + 1, channels]. Its last row is the gradient of the bias.
  void (*depthwise_weight_gradient)(Map x, Map grad, Window window, float* out, int threads);

  // y = x * factors + residual, with factors [batch, channels]. The residual may be null.
  void (*scale)(Map x, const float* factors, const float* residual, float* y, int threads);
  void (*scale_gradients)(
      Map x, const float* factors, const float* grad, float* x_grad, float* factors_grad, int threads);

  // BatchNorm and its activation for a block of rows, on the calling thread. The columns are a multiple of 16.
  void (*activate_normalized)(Matrix x, Normalization norm, float* y);
  // Writes g, the gradient before the activation, to `out`, and sums g and g * (x - mean) over the rows.
  void (*normalized_gradient)(Matrix x, Normalization norm, const float* grad, float* out, float* sums, float* products);

  // A convolution of any geometry that skips the padding, with weights [outputs, kernel, kernel, inputs].
  void (*by_taps)(Map x, Window window, const float* weight, int64_t outputs, float* y, int threads);
  // Its gradients, either of which may be null.
  void (*by_taps_gradients)(
      Map x, Map grad, Window window, const float* weight, float* x_grad, float* weight_grad, int threads);
};

// Returns the kernels for the instruction set that BatchNorm uses, or null if that is older than AVX2.
const Kernels* kernels();

} // namespace conv
