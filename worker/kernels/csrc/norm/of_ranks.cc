// SyncBatchNorm on a GPU. It calls libtorch's kernels in the order of torch/nn/modules/_functions.py, but
// all-reduces sums instead of gathering statistics, so that a rank without samples can add zeros.
#include "ranks.h"

#include "../abi.h"

#include <status.h>

#include <ATen/ATen.h>
#include <torch/csrc/autograd/custom_function.h>

namespace {

using norm::RanksPointer;
using torch::autograd::AutogradContext;
using torch::autograd::variable_list;

at::Tensor dense(const at::Tensor& x) {
  return x.contiguous(x.suggest_memory_format());
}

struct NormOfRanks : torch::autograd::Function<NormOfRanks> {
  static at::Tensor forward(
      AutogradContext* ctx, const at::Tensor& input, const at::Tensor& weight,
      const at::Tensor& bias, const at::Tensor& running_mean, const at::Tensor& running_variance,
      const RanksPointer& ranks, double momentum, double epsilon) {
    const auto x = dense(input);
    const int64_t channels = x.size(1);
    const auto [own_mean, own_inverse] = at::batch_norm_stats(x, epsilon);
    // The per-channel sums and sums of squares, followed by the count: float64 [2 C + 1].
    auto sums = at::zeros({2 * channels + 1}, own_mean.options().dtype(at::kDouble));
    if (ranks->counts()) {
      const double values = static_cast<double>(x.numel() / channels);
      const auto mean = own_mean.to(at::kDouble);
      const auto variance = own_inverse.to(at::kDouble).pow(-2) - epsilon;
      sums.narrow(0, 0, channels).copy_(mean * values);
      sums.narrow(0, channels, channels).copy_((variance + mean * mean) * values);
      sums.narrow(0, 2 * channels, 1).fill_(values);
    }
    ranks->sum(sums);
    const auto count = sums.narrow(0, 2 * channels, 1);
    const auto mean = sums.narrow(0, 0, channels) / count;
    const auto squares = sums.narrow(0, channels, channels) / count;
    const auto variance = (squares - mean * mean).clamp_min(0);
    const auto unbiased = variance * (count / (count - 1));
    at::Tensor(running_mean).lerp_(mean.to(at::kFloat), momentum);
    at::Tensor(running_variance).lerp_(unbiased.to(at::kFloat), momentum);
    const auto mean32 = mean.to(at::kFloat);
    const auto inverse = (variance + epsilon).rsqrt().to(at::kFloat);
    ctx->save_for_backward({x, weight, mean32, inverse, count.to(at::kInt)});
    ctx->saved_data["ranks"] = norm::saved(ranks);
    return at::batch_norm_elemt(x, weight, bias, mean32, inverse, epsilon);
  }

  static variable_list backward(AutogradContext* ctx, const variable_list& grads) {
    TORCH_CHECK(
        !at::GradMode::is_enabled(), "SyncBatchNorm is only differentiable once");
    const auto saved = ctx->get_saved_variables();
    const auto &x = saved[0], &weight = saved[1], &mean = saved[2], &inverse = saved[3];
    const auto grad = dense(grads[0]);
    const int64_t channels = x.size(1);
    const auto [sum, product, weight_grad, bias_grad] =
        at::batch_norm_backward_reduce(grad, x, mean, inverse, weight, true, true, true);
    const auto sums = at::cat({sum, product}).to(at::kDouble);
    const auto ranks = norm::restored(ctx->saved_data["ranks"]);
    ranks->sum(sums);
    // The statistics do not depend on the values of a rank that is excluded from them.
    const auto all = ranks->counts() ? sums.to(at::kFloat) : at::zeros_like(sums, at::kFloat);
    const auto input_grad = at::batch_norm_backward_elemt(
        grad, x, mean, inverse, weight, all.narrow(0, 0, channels),
        all.narrow(0, channels, channels), saved[4]);
    return {
        input_grad, weight_grad, bias_grad, at::Tensor(), at::Tensor(), at::Tensor(), at::Tensor(),
        at::Tensor()};
  }
};

} // namespace

Status kernels_batch_norm_of_ranks(at::Tensor* x, const NormLayer* layer, at::Tensor** out) {
  return shim::guarded([&] {
    TORCH_CHECK(
        layer->ranks && x->dim() == 4 && x->numel() > 0, "needs ranks, and [N, C, H, W], got ",
        x->toString(), " of ", x->sizes());
    *out = new at::Tensor(NormOfRanks::apply(
        *x, *layer->weight, *layer->bias, *layer->running_mean, *layer->running_variance,
        norm::ranks_of(*layer), layer->momentum, layer->epsilon));
  });
}
