// The one autograd node, whose passes are computed in Rust. tch has no custom autograd functions.
#include "abi.h"

#include <status.h>

#include <torch/csrc/autograd/custom_function.h>

#include <cstdlib>
#include <memory>
#include <string>

namespace {

using torch::autograd::AutogradContext;
using torch::autograd::variable_list;

// Owns the callback for as long as the graph needs it.
struct Holder : torch::CustomClassHolder {
  Backward backward;
  size_t inputs;

  Holder(Backward backward, size_t inputs) : backward(backward), inputs(inputs) {}
  Holder(const Holder&) = delete;
  ~Holder() override {
    backward.release(backward.context);
  }
};

struct Computed {
  at::Tensor output;
  variable_list saved;
  c10::intrusive_ptr<Holder> holder;
};

variable_list list_of(at::Tensor** tensors, size_t count) {
  variable_list list;
  for (size_t i = 0; i < count; ++i) {
    list.push_back(*tensors[i]);
  }
  return list;
}

struct FusedLayer : torch::autograd::Function<FusedLayer> {
  static at::Tensor forward(AutogradContext* ctx, at::TensorList, const Computed& computed) {
    ctx->save_for_backward(computed.saved);
    ctx->saved_data["holder"] = at::IValue::make_capsule(computed.holder);
    return computed.output;
  }

  static variable_list backward(AutogradContext* ctx, variable_list grads) {
    // With create_graph, the engine runs with gradients enabled.
    TORCH_CHECK(!at::GradMode::is_enabled(), "the fused layers are differentiable once");
    const auto holder = c10::static_intrusive_pointer_cast<Holder>(ctx->saved_data["holder"].toCapsule());
    auto saved = ctx->get_saved_variables();
    std::vector<at::Tensor*> pointers, made(holder->inputs);
    for (auto& tensor : saved) {
      pointers.push_back(&tensor);
    }
    std::vector<uint8_t> needed;
    for (size_t i = 0; i < holder->inputs; ++i) {
      needed.push_back(ctx->needs_input_grad(i));
    }
    const Status status =
        holder->backward.call(holder->backward.context, &grads[0], pointers.data(), needed.data(), made.data());
    const std::unique_ptr<char, decltype(&std::free)> message(status.message, std::free);
    TORCH_CHECK(status.kind == kOk, message ? message.get() : "");
    // The last entry belongs to the argument `computed`.
    variable_list result(holder->inputs + 1);
    for (size_t i = 0; i < holder->inputs; ++i) {
      if (const std::unique_ptr<at::Tensor> gradient{made[i]}) {
        result[i] = std::move(*gradient);
      }
    }
    return result;
  }
};

} // namespace

Status kernels_attach_node(
    at::Tensor* output, at::Tensor** inputs, size_t input_count, at::Tensor** saved, size_t saved_count,
    Backward backward, at::Tensor** out) {
  return shim::guarded([&] {
    const auto holder = c10::make_intrusive<Holder>(backward, input_count);
    const auto list = list_of(inputs, input_count);
    *out = new at::Tensor(FusedLayer::apply(at::TensorList(list), Computed{*output, list_of(saved, saved_count), holder}));
  });
}

int32_t kernels_is_grad_enabled() {
  return at::GradMode::is_enabled();
}

int64_t kernels_version(at::Tensor* tensor) {
  return tensor->_version();
}
