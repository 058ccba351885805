// In-place gradient operations and the fused optimizers, which tch does not provide.
#include "abi.h"

#include <status.h>

#include <ATen/core/Tensor.h>
#include <ATen/ops/_amp_foreach_non_finite_check_and_unscale.h>
#include <ATen/ops/_foreach_add.h>
#include <ATen/ops/_foreach_copy.h>
#include <ATen/ops/_foreach_lerp.h>
#include <ATen/ops/_foreach_mul.h>
#include <ATen/ops/_foreach_norm.h>
#include <ATen/ops/_foreach_zero.h>
#include <ATen/ops/_fused_adam.h>
#include <ATen/ops/_fused_adamw.h>
#include <ATen/ops/_fused_sgd.h>
#include <ATen/ops/empty_like.h>
#include <ATen/ops/linalg_vector_norm.h>
#include <ATen/ops/stack.h>
#include <c10/core/GradMode.h>

#include <unordered_map>
#include <vector>

namespace {

// The previous gradients, by the address of their weights' data. Under DDP's Reducer, they are views of its buckets, so it
// has nothing to copy if a kernel writes into them. On a CPU, a backward pass runs on its caller's thread.
thread_local std::unordered_map<const void*, at::Tensor> recycled;

// The fused kernels iterate over raw memory, so all operands must have the same element order. The strides of
// dimensions of size 1 do not affect that order.
bool same_memory_order(const at::Tensor& a, const at::Tensor& b) {
  if (a.sizes() != b.sizes() || !a.is_non_overlapping_and_dense() ||
      !b.is_non_overlapping_and_dense()) {
    return false;
  }
  for (int64_t d = 0; d < a.dim(); ++d) {
    if (a.size(d) > 1 && a.stride(d) != b.stride(d)) {
      return false;
    }
  }
  return true;
}

void check_memory_order(size_t i, const at::Tensor& param, const at::Tensor& state) {
  TORCH_CHECK(
      same_memory_order(param, param.grad()) && same_memory_order(param, state), "parameter ", i,
      " has sizes ", param.sizes(), " and strides ", param.strides(),
      ", but its gradient has strides ", param.grad().strides(), " and its state ",
      state.strides());
}

// Returns a contiguous view of a dense CPU tensor, in the order of its memory. libtorch's fused CPU kernels copy each
// gradient that is not contiguous, although they never read the copy.
at::Tensor flat(const at::Tensor& tensor) {
  return tensor.is_cpu() && !tensor.is_contiguous() ? tensor.as_strided({tensor.numel()}, {1}) : tensor;
}

std::vector<at::Tensor> grads_of(at::Tensor** tensors, size_t count) {
  std::vector<at::Tensor> grads;
  grads.reserve(count);
  for (size_t i = 0; i < count; ++i) {
    if (const auto& grad = tensors[i]->grad(); grad.defined()) {
      grads.push_back(grad);
    }
  }
  return grads;
}

std::optional<at::Tensor> optional_flag(const at::Tensor* flag) {
  return flag ? std::optional(*flag) : std::nullopt;
}

} // namespace

Status kernels_zero_grads(at::Tensor** tensors, size_t count) {
  return shim::guarded([&] {
    c10::NoGradGuard no_grad;
    if (const auto grads = grads_of(tensors, count); !grads.empty()) {
      at::_foreach_zero_(grads);
    }
  });
}

Status kernels_unscale_grads(at::Tensor** tensors, size_t count, at::Tensor* inverse, at::Tensor* found_inf) {
  return shim::guarded([&] {
    c10::NoGradGuard no_grad;
    at::_amp_foreach_non_finite_check_and_unscale_(grads_of(tensors, count), *found_inf, *inverse);
  });
}

Status kernels_grad_norm(at::Tensor** tensors, size_t count, at::Tensor* norm) {
  return shim::guarded([&] {
    c10::NoGradGuard no_grad;
    if (const auto grads = grads_of(tensors, count); !grads.empty()) {
      norm->copy_(at::linalg_vector_norm(at::stack(at::_foreach_norm(grads))));
    }
  });
}

Status kernels_clip_grads(at::Tensor** tensors, size_t count, at::Tensor* norm, double most) {
  return shim::guarded([&] {
    c10::NoGradGuard no_grad;
    if (const auto grads = grads_of(tensors, count); !grads.empty()) {
      // The formula of torch.nn.utils.clip_grad_norm_.
      const auto factor = norm->add(1e-6).reciprocal().mul(most).clamp_max(1.0);
      at::_foreach_mul_(grads, factor);
    }
  });
}

Status kernels_clear_grads(at::Tensor** tensors, size_t count) {
  return shim::guarded([&] {
    for (size_t i = 0; i < count; ++i) {
      tensors[i]->mutable_grad().reset();
    }
  });
}

Status kernels_recycle_grads(at::Tensor** tensors, size_t count) {
  return shim::guarded([&] {
    recycled.clear();
    for (size_t i = 0; i < count; ++i) {
      if (auto& grad = tensors[i]->mutable_grad(); grad.defined()) {
        recycled.emplace(tensors[i]->const_data_ptr(), grad);
        grad.reset();
      }
    }
  });
}

void kernels_release_recycled_grads() {
  recycled.clear();
}

Status kernels_gradient_memory(at::Tensor* weight, at::Tensor** out) {
  return shim::guarded([&] {
    const auto entry = recycled.extract(weight->const_data_ptr());
    const bool fits = entry && entry.mapped().sizes() == weight->sizes() && entry.mapped().strides() == weight->strides();
    // Autograd copies a gradient to which another reference exists.
    *out = new at::Tensor(fits ? entry.mapped().detach() : at::empty_like(*weight));
  });
}

Status kernels_move_grads(at::Tensor** tensors, at::Tensor** places, size_t count) {
  return shim::guarded([&] {
    c10::NoGradGuard no_grad;
    std::vector<at::Tensor> from, to;
    for (size_t i = 0; i < count; ++i) {
      const auto& grad = tensors[i]->grad();
      TORCH_CHECK(grad.defined(), "parameter ", i, " has no gradient");
      from.push_back(grad);
      to.push_back(*places[i]);
    }
    if (!to.empty()) {
      at::_foreach_copy_(to, from);
    }
    for (size_t i = 0; i < count; ++i) {
      tensors[i]->mutable_grad() = *places[i];
    }
  });
}

Status kernels_lerp(at::Tensor** tensors, at::Tensor** targets, size_t count, double share) {
  return shim::guarded([&] {
    c10::NoGradGuard no_grad;
    std::vector<at::Tensor> from, to;
    for (size_t i = 0; i < count; ++i) {
      from.push_back(*tensors[i]);
      to.push_back(*targets[i]);
    }
    if (!from.empty()) {
      at::_foreach_lerp_(from, to, share);
    }
  });
}

Status kernels_adam_step(
    at::Tensor** params, at::Tensor** exp_avgs, at::Tensor** exp_avg_sqs, at::Tensor** steps,
    size_t count, at::Tensor* learning_rate, at::Tensor* found_inf, const AdamOptions* options) {
  return shim::guarded([&] {
    c10::NoGradGuard no_grad;
    std::vector<at::Tensor> p, g, m, v, t;
    for (size_t i = 0; i < count; ++i) {
      const auto& grad = params[i]->grad();
      if (!grad.defined()) {
        continue;
      }
      check_memory_order(i, *params[i], *exp_avgs[i]);
      check_memory_order(i, *params[i], *exp_avg_sqs[i]);
      TORCH_CHECK(
          steps[i]->numel() == 1 && steps[i]->scalar_type() == at::kFloat,
          "the step count of parameter ", i, " must be one float");
      p.push_back(flat(*params[i]));
      g.push_back(flat(grad));
      m.push_back(flat(*exp_avgs[i]));
      v.push_back(flat(*exp_avg_sqs[i]));
      t.push_back(*steps[i]);
    }
    if (p.empty()) {
      return;
    }
    // A skipped step does not count.
    found_inf ? at::_foreach_add_(t, found_inf->neg().add(1)) : at::_foreach_add_(t, 1);
    const auto step = [&](auto fused) {
      fused(
          p, g, m, v, /*max_exp_avg_sqs=*/at::TensorList{}, t, *learning_rate, options->beta1,
          options->beta2, options->weight_decay, options->epsilon, /*amsgrad=*/false,
          /*maximize=*/false, /*grad_scale=*/std::nullopt, optional_flag(found_inf));
    };
    if (options->decoupled) {
      step(at::_ops::_fused_adamw__tensor_lr::call);
    } else {
      step(at::_ops::_fused_adam__tensor_lr::call);
    }
  });
}

Status kernels_sgd_step(
    at::Tensor** params, at::Tensor** buffers, size_t count, at::Tensor* learning_rate, at::Tensor* found_inf,
    const SgdOptions* options) {
  return shim::guarded([&] {
    c10::NoGradGuard no_grad;
    std::vector<at::Tensor> p, g, b;
    for (size_t i = 0; i < count; ++i) {
      const auto& grad = params[i]->grad();
      if (!grad.defined()) {
        continue;
      }
      check_memory_order(i, *params[i], *buffers[i]);
      p.push_back(flat(*params[i]));
      g.push_back(flat(grad));
      // The kernel rejects momentum buffers when the momentum is 0.
      if (options->momentum != 0) {
        b.push_back(flat(*buffers[i]));
      }
    }
    if (p.empty()) {
      return;
    }
    // is_first_step is not needed: the buffers start at zero, which gives the same first update.
    at::_fused_sgd_(
        p, g, b, options->weight_decay, options->momentum, *learning_rate, /*dampening=*/0,
        options->nesterov != 0, /*maximize=*/false, /*is_first_step=*/false, /*grad_scale=*/std::nullopt,
        optional_flag(found_inf));
  });
}
