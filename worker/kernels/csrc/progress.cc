// Counts the layers that a process has computed, in the forward and in the backward pass.
#include "abi.h"

#include <status.h>

#include <ATen/core/Tensor.h>

#include <atomic>

namespace {

std::atomic<uint64_t> layers{0};

} // namespace

Status kernels_count_layer(at::Tensor* output) {
  return shim::guarded([&] {
    ++layers;
    if (output->requires_grad()) {
      output->register_hook([](const at::Tensor&) { ++layers; });
    }
  });
}

uint64_t kernels_layers_computed() {
  return layers;
}
