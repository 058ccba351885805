// Additions to libtorch's Gloo and NCCL backends: an abort flag that later calls check, and a lock that makes
// it safe to start collectives from several threads.
#pragma once

#include <torch/csrc/distributed/c10d/Backend.hpp>

#include <atomic>
#include <memory>
#include <mutex>
#include <utility>
#include <vector>

namespace shim {

// Returns the lock that is held while a collective starts. Gloo and NCCL, which is in a separate library,
// each have their own. That is safe because all groups of a worker use the same backend. It is recursive because
// a start that finds a failure runs NCCL's abort hook, which takes it too.
inline std::recursive_timed_mutex& starting() {
  static std::recursive_timed_mutex lock;
  return lock;
}

using AbortFlag = std::shared_ptr<std::atomic<bool>>;

// Wraps the c10d backend `Base`. Starting a collective updates the backend's counters without locking, so two
// threads would corrupt them. All threads therefore share one lock, which is held while a collective starts
// but never while it is awaited.
template <typename Base>
class GuardedBackend : public Base {
 public:
  template <typename... Args>
  explicit GuardedBackend(AbortFlag aborted, Args&&... args)
      : Base(std::forward<Args>(args)...), aborted_(std::move(aborted)) {}

  c10::intrusive_ptr<c10d::Work> allreduce(
      std::vector<at::Tensor>& tensors, const c10d::AllreduceOptions& options) override {
    const auto lock = begin();
    return Base::allreduce(tensors, options);
  }

  c10::intrusive_ptr<c10d::Work> broadcast(
      std::vector<at::Tensor>& tensors, const c10d::BroadcastOptions& options) override {
    const auto lock = begin();
    return Base::broadcast(tensors, options);
  }

  c10::intrusive_ptr<c10d::Work> allgather(
      std::vector<std::vector<at::Tensor>>& outputs, std::vector<at::Tensor>& inputs,
      const c10d::AllgatherOptions& options) override {
    const auto lock = begin();
    return Base::allgather(outputs, inputs, options);
  }

 protected:
  // Returns whether the backend has found a failure by itself, after which no collective may start.
  virtual bool has_failed() {
    return false;
  }

  AbortFlag aborted_;

 private:
  std::unique_lock<std::recursive_timed_mutex> begin() {
    std::unique_lock<std::recursive_timed_mutex> lock(starting());
    TORCH_CHECK(!*aborted_, "the process group was aborted");
    TORCH_CHECK(!has_failed(), "the process group has failed");
    return lock;
  }
};

} // namespace shim
