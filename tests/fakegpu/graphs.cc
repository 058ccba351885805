// Fake CUDA graphs. Their nodes do nothing, except for those of kernels.cc.
#include "device.h"

#include <atomic>
#include <cstddef>
#include <cstdlib>
#include <mutex>
#include <set>
#include <vector>

namespace {

// One stream is captured at a time, and calls from every thread are captured meanwhile.
std::atomic<cudaStream_t> recorded{nullptr};
using Nodes = std::vector<std::function<void()>>;
std::mutex lock;
Nodes nodes;
// The streams that have waited for another during the capture, and so are part of it.
std::set<cudaStream_t> forked;

struct Graph {
  Nodes nodes;
};

// Whether this capture should fail: the first FAKEGPU_REFUSED_RECORDINGS captures do.
bool is_refused() {
  static std::atomic<int> left{[] {
    const char* refused = std::getenv("FAKEGPU_REFUSED_RECORDINGS");
    return refused == nullptr ? 0 : std::atoi(refused);
  }()};
  return left > 0 && left-- > 0;
}

} // namespace

bool fake::is_recording() {
  return recorded != nullptr;
}

void fake::fork(cudaStream_t stream) {
  const std::lock_guard guard(lock);
  if (is_recording()) {
    forked.insert(stream);
  }
}

extern "C" {

cudaError_t cudaStreamBeginCapture(cudaStream_t stream, cudaStreamCaptureMode) {
  cudaStream_t none = nullptr;
  // The default stream cannot be captured.
  const bool is_default = reinterpret_cast<size_t>(stream) <= 2;
  if (is_refused() || is_default || !recorded.compare_exchange_strong(none, stream)) {
    return cudaErrorStreamCaptureUnsupported;
  }
  return cudaSuccess;
}

cudaError_t cudaStreamEndCapture(cudaStream_t stream, cudaGraph_t* out) {
  if (recorded.exchange(nullptr) != stream) {
    return cudaErrorStreamCaptureUnmatched;
  }
  const std::lock_guard guard(lock);
  forked.clear();
  if (std::getenv("FAKEGPU_INVALIDATES_CAPTURES") != nullptr) {
    nodes.clear();
    return cudaErrorStreamCaptureInvalidated;
  }
  *out = reinterpret_cast<cudaGraph_t>(new Graph{std::move(nodes)});
  return cudaSuccess;
}

cudaError_t cudaStreamIsCapturing(cudaStream_t stream, cudaStreamCaptureStatus* out) {
  const std::lock_guard guard(lock);
  const bool is_captured = stream != nullptr && (stream == recorded || forked.contains(stream));
  *out = is_captured ? cudaStreamCaptureStatusActive : cudaStreamCaptureStatusNone;
  return cudaSuccess;
}

cudaError_t cudaStreamGetCaptureInfo(
    cudaStream_t stream, cudaStreamCaptureStatus* out, unsigned long long* id, cudaGraph_t*,
    const cudaGraphNode_t**, const cudaGraphEdgeData**, size_t*) {
  if (id != nullptr) {
    *id = 1;
  }
  return cudaStreamIsCapturing(stream, out);
}

cudaError_t cudaThreadExchangeStreamCaptureMode(cudaStreamCaptureMode*) {
  return cudaSuccess;
}

cudaError_t cudaGraphGetNodes(cudaGraph_t graph, cudaGraphNode_t*, size_t* out) {
  *out = reinterpret_cast<Graph*>(graph)->nodes.size();
  return cudaSuccess;
}

cudaError_t cudaGraphInstantiateWithFlags(
    cudaGraphExec_t* out, cudaGraph_t graph, unsigned long long) {
  fake::trace("instantiate", "graph");
  *out = reinterpret_cast<cudaGraphExec_t>(new Graph(*reinterpret_cast<Graph*>(graph)));
  return cudaSuccess;
}

cudaError_t cudaGraphLaunch(cudaGraphExec_t graph, cudaStream_t stream) {
  fake::trace("launch", "graph");
  if (fake::kernels() != nullptr) {
    fake::wait(stream);
  }
  for (const auto& node : reinterpret_cast<Graph*>(graph)->nodes) {
    node();
  }
  return fake::fault();
}

cudaError_t cudaGraphDestroy(cudaGraph_t graph) {
  delete reinterpret_cast<Graph*>(graph);
  return cudaSuccess;
}

cudaError_t cudaGraphExecDestroy(cudaGraphExec_t graph) {
  fake::trace("destroy", "graph");
  delete reinterpret_cast<Graph*>(graph);
  return cudaSuccess;
}

} // extern "C"

void fake::record(std::function<void()> work) {
  const std::lock_guard guard(lock);
  nodes.push_back(std::move(work));
}
