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

// The backward pass of an autograd node.
struct Backward {
  // `needed` says for each input whether it needs a gradient. `made` has a null entry for each input, which may receive a
  // new at::Tensor.
  Status (*call)(void* context, at::Tensor* grad, at::Tensor** saved, const uint8_t* needed, at::Tensor** made);
  void (*release)(void* context);
  void* context;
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
// Returns an uninitialized tensor with the strides of `weight`. That is its recycled gradient, but only once.
Status kernels_gradient_memory(at::Tensor* weight, at::Tensor** out);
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

// Records that `output` was computed from `inputs`. The node owns the context of `backward`.
Status kernels_attach_node(
    at::Tensor* output, at::Tensor** inputs, size_t input_count, at::Tensor** saved, size_t saved_count,
    Backward backward, at::Tensor** out);
int32_t kernels_is_grad_enabled();
// Returns autograd's count of the in-place changes to the tensor's memory.
int64_t kernels_version(at::Tensor* tensor);

// Calls `body` on up to `threads` threads, with the index of each.
void kernels_parallel(int32_t threads, void (*body)(const void* context, int32_t thread), const void* context);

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

// Returns 0 if this thread's autocast for the device type is disabled, 1 if it is bfloat16, and 2 if it is float16.
// Device types are 0 (CPU) and 1 (CUDA).
int32_t kernels_autocast(int32_t device_type);
Status kernels_autocast_enter(int32_t device_type, int32_t half, AutocastState* previous);
void kernels_autocast_leave(int32_t device_type, const AutocastState* previous);

} // extern "C"
