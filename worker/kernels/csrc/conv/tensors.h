// Checks tensors, and converts them to the arguments of kernels.h.
#pragma once

#include "kernels.h"

#include <ATen/ATen.h>
#include <ATen/autocast_mode.h>

namespace conv {

inline bool is_float(const at::Tensor& tensor) {
  return tensor.device().is_cpu() && tensor.layout() == at::kStrided && tensor.scalar_type() == at::kFloat;
}

// A tensor [N, C, H, W] in channels_last memory, copied if it was not.
struct Dense {
  at::Tensor tensor;

  explicit Dense(const at::Tensor& x) {
    TORCH_CHECK(kernels(), "needs a processor with AVX2");
    TORCH_CHECK(
        is_float(x) && x.dim() == 4 && x.size(1) > 0 && x.size(2) > 0 && x.size(3) > 0,
        "needs float32 [N, C, H, W] on the CPU, got ", x.toString(), " of ", x.sizes());
    tensor = x.contiguous(at::MemoryFormat::ChannelsLast);
  }

  const float* data() const {
    return tensor.const_data_ptr<float>();
  }
  Map map() const {
    return {data(), tensor.size(0), tensor.size(2), tensor.size(3), tensor.size(1)};
  }
};

inline at::Tensor new_map(at::IntArrayRef sizes) {
  return at::empty(sizes, at::kFloat, at::MemoryFormat::ChannelsLast);
}

// Returns the memory of a contiguous tensor that must have these sizes.
inline const float* values(const char* name, const at::Tensor& tensor, at::IntArrayRef sizes) {
  TORCH_CHECK(
      is_float(tensor) && tensor.is_contiguous() && tensor.sizes() == sizes, "the ", name,
      " must be contiguous float32 of ", sizes, " on the CPU, got ", tensor.toString(), " of ", tensor.sizes());
  return tensor.const_data_ptr<float>();
}

inline bool supports(const at::Tensor& x) {
  return kernels() && is_float(x) && x.dim() == 4 && !at::autocast::is_autocast_enabled(at::kCPU);
}

} // namespace conv
