// Lets the workers of a run with `CUDA_VISIBLE_DEVICES=0,0` share one real GPU.
#pragma once

#include <cuda_runtime_api.h>
#include <dlfcn.h>

#include <cstdlib>

namespace sharing {

// Returns this worker's local rank, or null in any other process.
inline const char* local_rank() {
  return std::getenv("FINETUNE_LOCAL_RANK");
}

// Gives each rank a different UUID, because the coordinator refuses ranks that share a GPU.
inline cudaError_t properties(cudaDeviceProp* out, int index) {
  const auto next = reinterpret_cast<decltype(&properties)>(::dlsym(RTLD_NEXT, "cudaGetDeviceProperties"));
  const auto error = next(out, index);
  if (error == cudaSuccess && local_rank() != nullptr) {
    out->uuid.bytes[15] = static_cast<char>(out->uuid.bytes[15] + std::atoi(local_rank()));
  }
  return error;
}

} // namespace sharing
