// The process group handle.
#pragma once

#include "abi.h"
#include <guarded_backend.h>

#include <status.h>

#include <torch/csrc/distributed/c10d/ProcessGroup.hpp>

#include <optional>

struct ShimGroup {
  c10::intrusive_ptr<c10d::ProcessGroup> inner;
  // The backend that `inner` dispatches to. The shim calls it directly, bypassing the dispatcher.
  c10::intrusive_ptr<c10d::Backend> backend;
  shim::AbortFlag aborted;
  // The GPU index of an NCCL group; empty for Gloo.
  std::optional<int32_t> device;
};

namespace shim {

// Like `guarded`, but reports a failure as kAborted if this process has aborted the group.
template <typename Body>
Status guarded_by(const AbortFlag& aborted, Body&& body) noexcept {
  Status result = guarded(std::forward<Body>(body));
  if (result.kind == kFailed && *aborted) {
    result.kind = kAborted;
  }
  return result;
}

} // namespace shim
