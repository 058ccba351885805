// The training kernels of kernels.h as autograd nodes. They skip the products that only frozen tensors would need.
#include "tensors.h"

#include "../abi.h"
#include "../gradient_memory.h"

#include <status.h>

#include <ATen/Parallel.h>
#include <torch/csrc/autograd/custom_function.h>

#include <optional>

namespace conv {
namespace {

using torch::autograd::AutogradContext;
using torch::autograd::variable_list;
using Optional = std::optional<at::Tensor>;

Optional optional(const at::Tensor* tensor) {
  return tensor ? Optional(*tensor) : std::nullopt;
}

float* memory(const at::Tensor& tensor) {
  return tensor.data_ptr<float>();
}

Dense input_of(const at::Tensor& x) {
  TORCH_CHECK(x.numel() > 0, "needs at least one image, got ", x.sizes());
  return Dense(x);
}

Dense gradient_of(const variable_list& grads) {
  TORCH_CHECK(!at::GradMode::is_enabled(), "the fused training layers are differentiable once");
  return Dense(grads[0]);
}

// A channels_last map as a matrix with one row for each position.
Matrix positions(const at::Tensor& x) {
  return {memory(x), x.numel() / x.size(1), x.size(1)};
}

at::Tensor with_channels(const at::Tensor& x, int64_t channels) {
  return new_map({x.size(0), channels, x.size(2), x.size(3)});
}

// The weight of a linear layer. That of a convolution counts as [outputs, height * width * inputs]. All maps that
// the methods take are channels_last.
struct Weight {
  at::Tensor tensor;

  Weight(const at::Tensor& weight, int64_t inputs) {
    TORCH_CHECK(
        is_float(weight) && (weight.dim() == 2 || weight.dim() == 4) && weight.numel() > 0 &&
            weight.numel() == weight.size(0) * inputs,
        "the weight must be float32 on the CPU with ", inputs, " values for each output, got ", weight.toString(),
        " of ", weight.sizes());
    tensor = weight.contiguous(weight.dim() == 4 ? at::MemoryFormat::ChannelsLast : at::MemoryFormat::Contiguous);
  }

  Matrix matrix() const {
    return {memory(tensor), tensor.size(0), tensor.numel() / tensor.size(0)};
  }

  at::Tensor forward(const at::Tensor& x, const Optional& bias, float* gelu_derivative = nullptr) const {
    const float* added = bias ? values("bias", *bias, {tensor.size(0)}) : nullptr;
    const auto y = with_channels(x, tensor.size(0));
    kernels()->matmul(positions(x), matrix().t(), {memory(y), added, nullptr, gelu_derivative}, at::get_num_threads());
    return y;
  }

  at::Tensor input_gradient(const at::Tensor& grad, const float* factors = nullptr) const {
    const auto result = with_channels(grad, matrix().columns);
    kernels()->matmul(positions(grad), matrix(), {memory(result), nullptr, factors}, at::get_num_threads());
    return result;
  }

  void parameter_gradients(const at::Tensor& x, const at::Tensor& grad, at::Tensor& weight, at::Tensor& bias) const {
    weight = gradient_memory::take(tensor);
    bias = at::empty({tensor.size(0)}, at::kFloat);
    kernels()->linear_gradients(positions(x), positions(grad), memory(weight), memory(bias), at::get_num_threads());
  }
};

struct LinearNode : torch::autograd::Function<LinearNode> {
  static at::Tensor forward(AutogradContext* ctx, const at::Tensor& input, const at::Tensor& of, const Optional& bias) {
    const auto x = input_of(input).tensor;
    const Weight weight(of, x.size(1));
    ctx->save_for_backward({x, weight.tensor});
    ctx->saved_data["bias"] = bias.has_value();
    return weight.forward(x, bias);
  }

  static variable_list backward(AutogradContext* ctx, const variable_list& grads) {
    const auto saved = ctx->get_saved_variables();
    const auto x = saved[0], grad = gradient_of(grads).tensor;
    const Weight weight(saved[1], x.size(1));
    const bool biased = ctx->saved_data["bias"].toBool();
    at::Tensor weight_grad, bias_grad;
    if (ctx->needs_input_grad(1) || (biased && ctx->needs_input_grad(2))) {
      weight.parameter_gradients(x, grad, weight_grad, bias_grad);
    }
    const auto input_grad = ctx->needs_input_grad(0) ? weight.input_gradient(grad) : at::Tensor();
    return {input_grad, weight_grad, biased ? bias_grad : at::Tensor()};
  }
};

// Linear, GELU and Linear. It saves GELU's derivative in place of its input, so that the backward pass only multiplies.
struct MlpNode : torch::autograd::Function<MlpNode> {
  static at::Tensor forward(
      AutogradContext* ctx, const at::Tensor& input, const at::Tensor& first_weight, const at::Tensor& first_bias,
      const at::Tensor& second_weight, const at::Tensor& second_bias) {
    const auto x = input_of(input).tensor;
    const Weight first(first_weight, x.size(1)), second(second_weight, first_weight.size(0));
    const auto slopes = with_channels(x, first_weight.size(0));
    const auto hidden = first.forward(x, first_bias, memory(slopes));
    ctx->save_for_backward({x, hidden, slopes, first.tensor, second.tensor});
    return second.forward(hidden, second_bias);
  }

  static variable_list backward(AutogradContext* ctx, const variable_list& grads) {
    const auto saved = ctx->get_saved_variables();
    const auto x = saved[0], hidden = saved[1], slopes = saved[2], grad = gradient_of(grads).tensor;
    const Weight first(saved[3], x.size(1)), second(saved[4], hidden.size(1));
    const auto needs = [&](size_t input) { return ctx->needs_input_grad(input); };
    variable_list result(5);
    if (needs(3) || needs(4)) {
      second.parameter_gradients(hidden, grad, result[3], result[4]);
    }
    if (needs(0) || needs(1) || needs(2)) {
      const auto inner = second.input_gradient(grad, memory(slopes));
      if (needs(1) || needs(2)) {
        first.parameter_gradients(x, inner, result[1], result[2]);
      }
      if (needs(0)) {
        result[0] = first.input_gradient(inner);
      }
    }
    return result;
  }
};

struct DepthwiseNode : torch::autograd::Function<DepthwiseNode> {
  static at::Tensor forward(
      AutogradContext* ctx, const at::Tensor& input, const at::Tensor& weight, const Optional& bias, int64_t stride) {
    const Dense x = input_of(input);
    const int64_t channels = input.size(1), kernel = weight.dim() == 4 ? weight.size(2) : 0;
    TORCH_CHECK(
        (kernel == 3 || kernel == 5 || kernel == 7) && (stride == 1 || stride == 2) && is_float(weight) &&
            weight.sizes() == at::IntArrayRef({channels, 1, kernel, kernel}),
        "needs a stride of 1 or 2 and a float32 weight [", channels, ", 1, K, K] with a K of 3, 5 or 7, got ", stride,
        " and ", weight.toString(), " of ", weight.sizes());
    const auto taps = weight.permute({1, 2, 3, 0}).contiguous();
    const auto added = bias ? *bias : at::zeros({channels}, at::kFloat);
    const auto side = [&](int64_t dimension) { return (input.size(dimension) - 1) / stride + 1; };
    const auto y = new_map({input.size(0), channels, side(2), side(3)});
    const Output output{memory(y), channels, values("bias", added, {channels}), nullptr, Activation::kNone};
    kernels()->depthwise(x.map(), {kernel, stride, kernel / 2}, memory(taps), output, at::get_num_threads());
    ctx->save_for_backward({x.tensor, weight, taps});
    ctx->saved_data["bias"] = bias.has_value();
    ctx->saved_data["stride"] = stride;
    return y;
  }

  static variable_list backward(AutogradContext* ctx, const variable_list& grads) {
    const auto saved = ctx->get_saved_variables();
    const Dense x(saved[0]), grad = gradient_of(grads);
    const Map map = x.map();
    const int64_t kernel = saved[1].size(2), taps = kernel * kernel;
    const Window window{kernel, ctx->saved_data["stride"].toInt(), kernel / 2};
    const bool biased = ctx->saved_data["bias"].toBool();
    const int threads = at::get_num_threads();
    variable_list result(4);
    if (ctx->needs_input_grad(1) || (biased && ctx->needs_input_grad(2))) {
      const auto sums = at::empty({taps + 1, map.channels}, at::kFloat);
      kernels()->depthwise_weight_gradient(map, grad.map(), window, memory(sums), threads);
      result[1] = at::empty_like(saved[1]).copy_(sums.narrow(0, 0, taps).t().view(saved[1].sizes()));
      result[2] = biased ? sums[taps].clone() : at::Tensor();
    }
    if (ctx->needs_input_grad(0)) {
      result[0] = new_map(x.tensor.sizes());
      kernels()->depthwise_input_gradient(
          grad.map(), window, memory(saved[2]), map.height, map.width, memory(result[0]), threads);
    }
    return result;
  }
};

struct ByTapsNode : torch::autograd::Function<ByTapsNode> {
  static at::Tensor forward(
      AutogradContext* ctx, const at::Tensor& input, const at::Tensor& of, int64_t stride, int64_t padding) {
    const Dense x = input_of(input), weight(of);
    const Window window{of.size(2), stride, padding};
    TORCH_CHECK(
        of.size(0) > 0 && of.size(1) == input.size(1) && of.size(3) == window.kernel, "the weight must be [K, ",
        input.size(1), ", S, S], got ", of.sizes());
    TORCH_CHECK(
        stride > 0 && padding >= 0 && std::min(input.size(2), input.size(3)) + 2 * padding >= window.kernel,
        "a window of ", window.kernel, " with stride ", stride, " and padding ", padding, " does not fit ",
        input.sizes());
    const auto y = new_map({input.size(0), of.size(0), window.outputs(input.size(2)), window.outputs(input.size(3))});
    kernels()->by_taps(x.map(), window, weight.data(), of.size(0), memory(y), at::get_num_threads());
    ctx->save_for_backward({x.tensor, weight.tensor});
    ctx->saved_data["stride"] = stride;
    ctx->saved_data["padding"] = padding;
    return y;
  }

  static variable_list backward(AutogradContext* ctx, const variable_list& grads) {
    const auto saved = ctx->get_saved_variables();
    const Dense x(saved[0]), weight(saved[1]), grad = gradient_of(grads);
    const Window window{saved[1].size(2), ctx->saved_data["stride"].toInt(), ctx->saved_data["padding"].toInt()};
    variable_list result(4);
    const auto wanted = [&](size_t input) {
      return ctx->needs_input_grad(input) ? memory(result[input] = gradient_memory::take(saved[input])) : nullptr;
    };
    kernels()->by_taps_gradients(
        x.map(), grad.map(), window, weight.data(), wanted(0), wanted(1), at::get_num_threads());
    return result;
  }
};

struct ScaleNode : torch::autograd::Function<ScaleNode> {
  // Factors that all images share see the batch as one tall image.
  static Map images(const Dense& x, const at::Tensor& factors) {
    const Map map = x.map();
    return factors.dim() == 1 ? Map{map.data, 1, map.batch * map.height, map.width, map.channels} : map;
  }

  static at::Tensor forward(
      AutogradContext* ctx, const at::Tensor& input, const at::Tensor& of, const Optional& residual) {
    const Dense x = input_of(input);
    const auto factors = of.contiguous(), added = residual ? Dense(*residual).tensor : at::Tensor();
    TORCH_CHECK(
        !residual || added.sizes() == input.sizes(), "the residual must be ", input.sizes(), ", got ", added.sizes());
    const float* data = of.dim() == 1 ? values("factors", factors, {input.size(1)})
                                      : values("factors", factors, {input.size(0), input.size(1), 1, 1});
    const auto y = new_map(input.sizes());
    kernels()->scale(images(x, of), data, residual ? memory(added) : nullptr, memory(y), at::get_num_threads());
    ctx->save_for_backward({x.tensor, factors});
    ctx->saved_data["residual"] = residual.has_value();
    return y;
  }

  static variable_list backward(AutogradContext* ctx, const variable_list& grads) {
    const auto saved = ctx->get_saved_variables();
    const Dense x(saved[0]), grad = gradient_of(grads);
    const auto input_grad = new_map(x.tensor.sizes()), factors_grad = at::empty(saved[1].sizes(), at::kFloat);
    kernels()->scale_gradients(
        images(x, saved[1]), memory(saved[1]), grad.data(), memory(input_grad), memory(factors_grad),
        at::get_num_threads());
    return {input_grad, factors_grad, ctx->saved_data["residual"].toBool() ? grad.tensor : at::Tensor()};
  }
};

} // namespace
} // namespace conv

int32_t kernels_suits_training(at::Tensor* x) {
  return conv::supports(*x) && x->numel() > 0;
}

Status kernels_linear(at::Tensor* x, at::Tensor* weight, at::Tensor* bias, at::Tensor** out) {
  return shim::guarded([&] { *out = new at::Tensor(conv::LinearNode::apply(*x, *weight, conv::optional(bias))); });
}

Status kernels_mlp(at::Tensor* x, at::Tensor** parameters, at::Tensor** out) {
  return shim::guarded([&] {
    *out = new at::Tensor(conv::MlpNode::apply(*x, *parameters[0], *parameters[1], *parameters[2], *parameters[3]));
  });
}

Status kernels_depthwise(at::Tensor* x, at::Tensor* weight, at::Tensor* bias, int64_t stride, at::Tensor** out) {
  return shim::guarded([&] {
    *out = new at::Tensor(conv::DepthwiseNode::apply(*x, *weight, conv::optional(bias), stride));
  });
}

Status kernels_by_taps(at::Tensor* x, at::Tensor* weight, int64_t stride, int64_t padding, at::Tensor** out) {
  return shim::guarded([&] { *out = new at::Tensor(conv::ByTapsNode::apply(*x, *weight, stride, padding)); });
}

Status kernels_scale(at::Tensor* x, at::Tensor* factors, at::Tensor* residual, at::Tensor** out) {
  return shim::guarded([&] { *out = new at::Tensor(conv::ScaleNode::apply(*x, *factors, conv::optional(residual))); });
}
