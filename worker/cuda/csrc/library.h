// The interface of libc10d_nccl.so for the shim that loads it. C++ types may cross here,
// exceptions may not: both sides are built from one tree against one libtorch.
#pragma once

#include "abi.h"

#include <guarded_backend.h>

#include <torch/csrc/distributed/c10d/Store.hpp>

namespace shim {

struct Library {
  // `*out` has one reference, which the caller owns.
  Status (*backend_new)(
      const c10::intrusive_ptr<c10d::Store>& store, int32_t rank, int32_t world_size,
      int32_t device, int64_t timeout_ms, const AbortFlag& aborted, c10d::Backend** out);
  // Returns NCCL's description of the latest error in this process, or an empty string.
  const char* (*last_error)();
  Status (*device_count)(int32_t* out);
  Status (*device_info)(int32_t index, DeviceInfo* out);
  Status (*synchronize)(int32_t index);
  Status (*empty_cache)();
  Status (*free_memory)(int32_t index, uint64_t* out);
  // `*out` has one reference, which the caller owns. `*event` is freed with `event_free`.
  Status (*copy_to_host)(const at::Tensor& from, at::Tensor** out, void** event);
  Status (*event_wait)(void* event);
  void (*event_free)(void* event);
  Status (*current_stream)(int32_t index, void** out);
  // Returns the id of the side stream, which is the same each time.
  Status (*side_stream)(int32_t index, int64_t* out);
  Status (*graph_begin)(int32_t index, void** out);
  Status (*graph_end)(void* graph);
  Status (*graph_replay)(void* graph);
  void (*graph_free)(void* graph);
};

Status backend_new(
    const c10::intrusive_ptr<c10d::Store>& store, int32_t rank, int32_t world_size,
    int32_t device, int64_t timeout_ms, const AbortFlag& aborted, c10d::Backend** out);
const char* last_error();
Status graph_begin(int32_t index, void** out);
Status graph_end(void* graph);
Status graph_replay(void* graph);
void graph_free(void* graph);

} // namespace shim

extern "C" const shim::Library* c10d_nccl_table();
