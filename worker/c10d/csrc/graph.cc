// CUDA graph capture and replay, part of libc10d_nccl.so.
#include "nccl_abi.h"

#include <status.h>

#include <ATen/core/CachingHostAllocator.h>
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
  std::unique_ptr<at::cuda::CUDAGraph> graph;
  // The side stream used for capture: CUDA cannot capture the default stream.
  std::optional<c10::cuda::CUDAStreamGuard> stream;
  c10::DeviceIndex device = 0;
  const c10::MempoolId_t pool = at::cuda::graph_pool_handle();
  bool captured = false;

  // If CUDA refuses or invalidates a capture, libtorch leaves both allocators in capture mode, in which they never
  // reuse memory that two streams have used (pytorch/pytorch#180395). Where libtorch has ended that mode, the first
  // call of each pair throws.
  ~Recording() {
    if (captured) {
      return;
    }
    shim::swallowed([&] {
      c10::cuda::CUDACachingAllocator::endAllocateToPool(device, pool);
      c10::cuda::CUDACachingAllocator::releasePool(device, pool);
    });
    shim::swallowed([&] {
      at::getHostAllocator(at::kCUDA)->end_allocate_to_pool(pool);
      at::getHostAllocator(at::kCUDA)->release_pool(pool);
    });
  }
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
    begun->device = device;
    begun->stream.emplace(c10::cuda::getStreamFromPool(/*isHighPriority=*/false, device));
    // If the capture cannot begin, this small object is leaked: its destructor aborts the process if the GPU had no
    // memory for the state of the random number generator.
    auto* graph = new at::cuda::CUDAGraph;
    // Thread-local capture mode lets other threads allocate, as autograd's backward thread does.
    graph->capture_begin(begun->pool, cudaStreamCaptureModeThreadLocal);
    begun->graph.reset(graph);
    *out = begun.release();
  });
}

Status shim::graph_end(void* graph) {
  const auto status = shim::guarded([&] { recording(graph).graph->capture_end(); });
  recording(graph).captured = status.kind == kOk;
  shim::swallowed([&] { recording(graph).stream.reset(); });
  return status;
}

Status shim::graph_replay(void* graph) {
  return shim::guarded([&] { recording(graph).graph->replay(); });
}

void shim::graph_free(void* graph) {
  shim::swallowed([&] { delete &recording(graph); });
}
