// What the crate `cuda` offers to the C++ code of the crate `c10d`.
#pragma once

#include "guarded_backend.h"

#include <torch/csrc/distributed/c10d/Store.hpp>

namespace shim {

// Creates an NCCL backend and connects eagerly, blocking until every rank has joined. Throws if
// libc10d_nccl.so is not loaded.
c10::intrusive_ptr<c10d::Backend> nccl_backend(
    const c10::intrusive_ptr<c10d::Store>& store, int32_t rank, int32_t world_size,
    int32_t device, int64_t timeout_ms, const AbortFlag& aborted);

// Returns a further line for an error message, with the cause that NCCL has recorded, in the format of libtorch's own
// messages. It is empty if NCCL has recorded none.
std::string nccl_cause();

// Throws the sticky error of this GPU, if it has one. It does not wait for the GPU's work.
void check_device(int32_t index);

} // namespace shim
