// The C interface between this crate's Rust code and libtorch's CUDA runtime. No C++ exception leaves it, and a Tensor
// pointer is borrowed for the call.
#pragma once

#include <status_abi.h>

#include <cstdint>

namespace at {
class Tensor;
}

extern "C" {

struct DeviceInfo {
  char name[256];
  uint8_t uuid[16];
  int32_t capability_major;
  int32_t capability_minor;
  uint64_t total_memory;
};

// Loads libtorch_cuda from the directory of libtorch_cpu or from the library path. On failure, returns
// kFailed with the reason.
Status shim_cuda_load_libtorch();
// Loads libc10d_nccl.so from `path`.
Status shim_cuda_load_shim(const char* path);
Status shim_cuda_device_count(int32_t* out);
Status shim_cuda_device_info(int32_t index, DeviceInfo* out);
Status shim_cuda_synchronize(int32_t index);
Status shim_cuda_empty_cache();
void shim_cuda_configure_cudnn(bool benchmark, bool deterministic);
// Whether float32 matrix products, or else convolutions, may round their inputs to TF32.
bool shim_cuda_uses_tf32(bool products);
void shim_cuda_use_tf32(bool products, bool allowed);
Status shim_cuda_free_memory(int32_t index, uint64_t* out);
// Queues an asynchronous device-to-host copy of `from` on the current stream. The copy is complete once
// `*event` has been waited for. The caller frees `*event` if it is not NULL, even on failure.
Status shim_cuda_copy_to_host(at::Tensor* from, at::Tensor** out, void** event);
Status shim_cuda_event_wait(void* event);
void shim_cuda_event_free(void* event);
// Allocates a uint8 tensor in pinned host memory.
Status shim_cuda_pinned(int32_t index, int64_t bytes, at::Tensor** out);
// Queues a host-to-device copy on the device's copy stream. The current stream may use `*out` after `join`.
Status shim_cuda_upload(int32_t index, at::Tensor* from, at::Tensor** out);
Status shim_cuda_upload_join(at::Tensor* uploaded);
// Returns this thread's current stream as a CUstream.
Status shim_cuda_current_stream(int32_t index, void** out);
// Makes the side stream wait for the current one, and then makes it the current one. `*previous` identifies the former
// for `side_leave`.
Status shim_cuda_side_enter(int32_t index, int64_t* previous);
void shim_cuda_side_leave(int32_t index, int64_t previous);
// Makes the current stream wait for the side stream.
Status shim_cuda_side_join(int32_t index);
// CUDA graph capture: between `begin` and `end`, this thread's GPU work is recorded instead of run. After a
// successful `begin`, the caller must always call `end`, and later `free`.
Status shim_cuda_graph_begin(int32_t index, void** out);
Status shim_cuda_graph_end(void* graph);
Status shim_cuda_graph_replay(void* graph);
void shim_cuda_graph_free(void* graph);

} // extern "C"
