// CUDA graph capture and replay, part of libc10d_nccl.so.
#include "library.h"

#include <status.h>

#include <ATen/cuda/CUDAGraph.h>
#include <c10/cuda/CUDACachingAllocator.h>
#include <c10/cuda/CUDAException.h>
#include <c10/cuda/CUDAGuard.h>
#include <c10/cuda/CUDAStream.h>

#include <cuda_runtime_api.h>

#include <memory>
#include <optional>

namespace {

struct Recording {
  // After a refused or invalidated capture, its destructor takes the allocators out of capture mode.
  at::cuda::CUDAGraph graph;
  // The side stream used for capture: CUDA cannot capture the default stream.
  std::optional<c10::cuda::CUDAStreamGuard> stream;
  // The stream of the latest replay, which may still be running.
  std::optional<c10::cuda::CUDAStream> replayed_on;
};

Recording& recording(void* graph) {
  return *static_cast<Recording*>(graph);
}

} // namespace

Status shim::graph_begin(int32_t index, void** out) {
  return shim::guarded([&] {
    const auto device = static_cast<c10::DeviceIndex>(index);
    c10::cuda::CUDAGuard guard(device);
    // A graph has a private memory pool. Release the allocator's cache, so that the two do not add up.
    C10_CUDA_CHECK(cudaDeviceSynchronize());
    c10::cuda::CUDACachingAllocator::emptyCache();
    auto begun = std::make_unique<Recording>();
    begun->stream.emplace(c10::cuda::getStreamFromPool(/*isHighPriority=*/false, device));
    // Thread-local capture mode lets other threads allocate, as autograd's backward thread does.
    begun->graph.capture_begin(/*pool=*/{0, 0}, cudaStreamCaptureModeThreadLocal);
    *out = begun.release();
  });
}

Status shim::graph_end(void* graph) {
  const auto status = shim::guarded([&] { recording(graph).graph.capture_end(); });
  shim::swallowed([&] { recording(graph).stream.reset(); });
  return status;
}

Status shim::graph_replay(void* graph) {
  return shim::guarded([&] {
    recording(graph).replayed_on = c10::cuda::getCurrentCUDAStream();
    recording(graph).graph.replay();
  });
}

void shim::graph_free(void* graph) {
  // libtorch frees the graph's memory without waiting for a replay.
  if (const auto stream = recording(graph).replayed_on) {
    shim::swallowed([&] { stream->synchronize(); });
  }
  shim::swallowed([&] { delete &recording(graph); });
}
