// The C interface between this crate's Rust code and libtorch.
//
// Every function follows these rules:
//  * no C++ exception leaves it: failures come back as a Status;
//  * a Tensor pointer is borrowed for the call;
//  * `out` receives a new at::Tensor, owned by the caller as tch owns its tensors.
#pragma once

#include <status_abi.h>

#include <cstddef>
#include <cstdint>

namespace at {
class Tensor;
}

extern "C" {

struct AdamOptions {
  double beta1;
  double beta2;
  double epsilon;
  double weight_decay;
  // Non-zero for decoupled weight decay (AdamW); zero adds the decay to the gradients (Adam).
  int32_t decoupled;
};

struct SgdOptions {
  double momentum;
  double weight_decay;
  int32_t nesterov;
};

// The ranks across which SyncBatchNorm computes its batch statistics.
struct NormRanks {
  // All-reduces (sums) a float64 tensor in place. Every rank must call it equally often, with tensors of the
  // same shape.
  Status (*sum)(const void* context, at::Tensor* values);
  // Increment and decrement the reference count of `context`, which belongs to the caller.
  void (*retain)(const void* context);
  void (*release)(const void* context);
  const void* context;
  // Zero if this rank's values are excluded from the statistics. Their gradients are then zero.
  int32_t counts;
};

// A BatchNorm layer: its float32 [C] tensors and its settings.
struct NormLayer {
  at::Tensor* weight;
  at::Tensor* bias;
  at::Tensor* running_mean;
  at::Tensor* running_variance;
  // Non-zero to use the batch statistics and update the running ones; zero to use the running ones.
  int32_t batch;
  // The ranks for SyncBatchNorm, or NULL to use only this rank's batch.
  const NormRanks* ranks;
  double momentum;
  double epsilon;
};

// A convolution that is prepared for inference.
struct PackedConvolution {
  // From kernels_pack, or [kernel, kernel, C] if `depthwise` is non-zero.
  at::Tensor* weight;
  at::Tensor* bias;
  int64_t kernel;
  int64_t stride;
  int64_t padding;
  int32_t depthwise;
  // A conv::Activation.
  int32_t activation;
};

struct AutocastState {
  int32_t enabled;
  int32_t dtype;
};

void kernels_keep_freed_memory();

Status kernels_zero_grads(at::Tensor** tensors, size_t count);
Status kernels_clear_grads(at::Tensor** tensors, size_t count);
Status kernels_recycle_grads(at::Tensor** tensors, size_t count);
void kernels_release_recycled_grads();
Status kernels_move_grads(at::Tensor** tensors, at::Tensor** places, size_t count);
Status kernels_adam_step(
    at::Tensor** params, at::Tensor** exp_avgs, at::Tensor** exp_avg_sqs, at::Tensor** steps,
    size_t count, at::Tensor* learning_rate, at::Tensor* found_inf, const AdamOptions* options);
// Multiplies the gradients by `inverse`, and sets `found_inf` to 1 if one of them is not finite. The optimizers then
// skip the step; their `found_inf` may be NULL.
Status kernels_unscale_grads(at::Tensor** tensors, size_t count, at::Tensor* inverse, at::Tensor* found_inf);
// Writes the total L2 norm of all gradients to the float32 scalar `norm`.
Status kernels_grad_norm(at::Tensor** tensors, size_t count, at::Tensor* norm);
// Clips gradients whose total norm is `norm` to the maximum norm `most`.
Status kernels_clip_grads(at::Tensor** tensors, size_t count, at::Tensor* norm, double most);
// Interpolates each of `tensors` in place towards its target, with the weight `share`.
Status kernels_lerp(at::Tensor** tensors, at::Tensor** targets, size_t count, double share);
// Without momentum, `buffers` are neither read nor written.
Status kernels_sgd_step(
    at::Tensor** params, at::Tensor** buffers, size_t count, at::Tensor* learning_rate, at::Tensor* found_inf,
    const SgdOptions* options);

// Fused BatchNorm; both functions are CPU only. `residual` may be NULL. `activation` is a conv::Activation: none,
// ReLU, or with float32 and without a residual also SiLU or Hardswish.
Status kernels_batch_norm(
    at::Tensor* x, const NormLayer* layer, at::Tensor* residual, int32_t activation, at::Tensor** out);
Status kernels_batch_norm_relu_max_pool(at::Tensor* x, const NormLayer* layer, at::Tensor** out);
// SyncBatchNorm for GPUs. It always uses batch statistics, and `layer->ranks` must not be NULL.
Status kernels_batch_norm_of_ranks(at::Tensor* x, const NormLayer* layer, at::Tensor** out);
// Returns the instruction set of the CPU kernels in use: baseline, avx2 or avx512.
const char* kernels_batch_norm_instruction_set();

// Returns whether kernels_winograd supports `x` in this thread's autocast mode, and is faster than libtorch.
int32_t kernels_suits_winograd(at::Tensor* x, int64_t outputs);
// A differentiable 3x3 convolution with stride 1 and padding 1.
Status kernels_winograd(at::Tensor* x, at::Tensor* weight, at::Tensor** out);

// Returns whether the inference layers below support `x` in this thread's autocast and gradient modes.
int32_t kernels_suits_inference(at::Tensor* x);
Status kernels_pack(at::Tensor* weight, at::Tensor** out);
// `residual` may be NULL.
Status kernels_convolve(at::Tensor* x, const PackedConvolution* layer, at::Tensor* residual, at::Tensor** out);
Status kernels_layer_norm(at::Tensor* x, at::Tensor* weight, at::Tensor* bias, double epsilon, at::Tensor** out);
Status kernels_mean(at::Tensor* x, at::Tensor** out);
// Returns autograd's count of the in-place changes to the tensor's memory.
int64_t kernels_version(at::Tensor* tensor);

// Returns whether the differentiable layers below support `x` in this thread's autocast mode.
int32_t kernels_suits_training(at::Tensor* x);
// In these three, a bias and the residual may be NULL.
Status kernels_linear(at::Tensor* x, at::Tensor* weight, at::Tensor* bias, at::Tensor** out);
Status kernels_depthwise(at::Tensor* x, at::Tensor* weight, at::Tensor* bias, int64_t stride, at::Tensor** out);
Status kernels_scale(at::Tensor* x, at::Tensor* factors, at::Tensor* residual, at::Tensor** out);
Status kernels_by_taps(at::Tensor* x, at::Tensor* weight, int64_t stride, int64_t padding, at::Tensor** out);
// `parameters` are the weight and bias of the first layer, and those of the second.
Status kernels_mlp(at::Tensor* x, at::Tensor** parameters, at::Tensor** out);

// An argument of an ATen operator.
struct OperatorArgument {
  enum Kind : int32_t { kNone, kBool, kInt, kFloat, kText, kTensor, kList, kDtype, kDevice } kind;
  // The value of a bool or an int, the length of a text or a list, a c10::ScalarType, or a GPU's index (-1: the CPU).
  int64_t integer;
  double real;
  // The bytes of a text, an at::Tensor, or the OperatorArguments of a list.
  const void* pointer;
};

// Calls the operator `name`, a text such as "add.Tensor", with the list `arguments`. It passes `context` and each
// resulting tensor to `receive`, which then owns the tensor.
Status kernels_call_operator(
    const OperatorArgument* name, const OperatorArgument* arguments, void (*receive)(void*, at::Tensor*), void* context);

// Counts the layer that produced `output`: now, and again when its gradient is computed.
Status kernels_count_layer(at::Tensor* output);
uint64_t kernels_layers_computed();

// Device types are 0 (CPU) and 1 (CUDA).
Status kernels_autocast_enter(int32_t device_type, int32_t half, AutocastState* previous);
void kernels_autocast_leave(int32_t device_type, const AutocastState* previous);

} // extern "C"
