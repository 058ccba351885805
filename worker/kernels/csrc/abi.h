// The C interface between the Rust of this crate and libtorch.
//
// Rules that every function keeps:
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
  // Not zero: it shrinks the parameters, and is no part of the gradients.
  int32_t decoupled;
};

struct SgdOptions {
  double momentum;
  double weight_decay;
  int32_t nesterov;
};

// The ranks whose values the statistics of a batch are of.
struct NormRanks {
  // Replaces a float64 tensor by its sum over the ranks. Each rank calls it equally often, with
  // tensors of the same shape.
  Status (*sum)(const void* context, at::Tensor* values);
  // Another, and one less, owner of `context`, which belongs to the caller.
  void (*retain)(const void* context);
  void (*release)(const void* context);
  const void* context;
  // Zero: the values of this rank do not count, and their gradients are zeros.
  int32_t counts;
};

// One layer's float32 [C] tensors, and how it normalises.
struct NormLayer {
  at::Tensor* weight;
  at::Tensor* bias;
  at::Tensor* running_mean;
  at::Tensor* running_variance;
  // Zero: the running statistics normalise. Otherwise the batch's do, and move them.
  int32_t batch;
  // NULL: the batch is that of this rank alone.
  const NormRanks* ranks;
  double momentum;
  double epsilon;
};

struct AutocastState {
  int32_t enabled;
  int32_t dtype;
};

void kernels_keep_freed_memory();

Status kernels_zero_grads(at::Tensor** tensors, size_t count);
Status kernels_clear_grads(at::Tensor** tensors, size_t count);
Status kernels_move_grads(at::Tensor** tensors, at::Tensor** places, size_t count);
Status kernels_adam_step(
    at::Tensor** params, at::Tensor** exp_avgs, at::Tensor** exp_avg_sqs, at::Tensor** steps,
    size_t count, at::Tensor* learning_rate, const AdamOptions* options);
// The norm of all gradients as one vector, into the float32 [] `norm`.
Status kernels_grad_norm(at::Tensor** tensors, size_t count, at::Tensor* norm);
// Scales gradients whose norm is `norm` down to `most`, if it is larger.
Status kernels_clip_grads(at::Tensor** tensors, size_t count, at::Tensor* norm, double most);
// Moves each of `tensors` by `share` of the way to its target.
Status kernels_lerp(at::Tensor** tensors, at::Tensor** targets, size_t count, double share);
// Without momentum, `buffers` are neither read nor written.
Status kernels_sgd_step(
    at::Tensor** params, at::Tensor** buffers, size_t count, at::Tensor* learning_rate,
    const SgdOptions* options);

// Both on the CPU only. `residual` may be NULL.
Status kernels_batch_norm(
    at::Tensor* x, const NormLayer* layer, at::Tensor* residual, int32_t relu, at::Tensor** out);
Status kernels_batch_norm_relu_max_pool(at::Tensor* x, const NormLayer* layer, at::Tensor** out);
// On any device but the CPU, whose statistics are the batch's; `layer->ranks` is not NULL.
Status kernels_batch_norm_of_ranks(at::Tensor* x, const NormLayer* layer, at::Tensor** out);
// What their loops were compiled for: baseline, avx2 or avx512.
const char* kernels_batch_norm_instruction_set();

// Counts the layer that produced `output`: now, and again when its gradient is computed.
Status kernels_count_layer(at::Tensor* output);
uint64_t kernels_layers_computed();

// Device types are 0 (CPU) and 1 (CUDA).
Status kernels_autocast_enter(int32_t device_type, AutocastState* previous);
void kernels_autocast_leave(int32_t device_type, const AutocastState* previous);

} // extern "C"
