// Lets the training kernels write a weight's gradient into the memory of its previous gradient. Under DDP's Reducer,
// that is a view of a bucket, so the Reducer has nothing to copy.
#pragma once

#include <ATen/core/Tensor.h>
#include <ATen/ops/empty_like.h>

#include <unordered_map>

namespace gradient_memory {

// The previous gradients, by the address of their weights' data. On a CPU, a backward pass runs on its caller's thread.
inline thread_local std::unordered_map<const void*, at::Tensor> recycled;

// Returns an uninitialized tensor with the strides of `weight`, so that autograd takes it over without a copy. A weight
// that is used twice gets its recycled memory only once.
inline at::Tensor take(const at::Tensor& weight) {
  const auto entry = recycled.extract(weight.const_data_ptr());
  const bool fits = entry && entry.mapped().sizes() == weight.sizes() && entry.mapped().strides() == weight.strides();
  // Autograd copies a gradient to which another reference exists.
  return fits ? entry.mapped().detach() : at::empty_like(weight);
}

} // namespace gradient_memory
