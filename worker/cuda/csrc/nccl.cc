// libtorch's NCCL backend, part of libc10d_nccl.so.
#include "library.h"

#include <status.h>

#include <c10/cuda/CUDAGuard.h>
#include <c10/util/Logging.h>
#include <torch/csrc/distributed/c10d/nccl2/ProcessGroupNCCL.hpp>

#include <dlfcn.h>

#include <chrono>
#include <mutex>
#include <utility>

namespace {

// libtorch's NCCL backend in a form that can be subclassed: its inline definition of this function needs a symbol
// that libtorch hides. Nothing here times collectives.
class Nccl : public c10d::nccl2::ProcessGroupNCCL {
 public:
  using ProcessGroupNCCL::ProcessGroupNCCL;

  bool collectivesTimingEnabled() const override {
    return false;
  }
};

// Waits for a collective that another thread is starting, which must not lose its communicator
// (pytorch/pytorch#149418). The wait is bounded because only an abort can end a start that hangs. Returns whether
// the start has ended.
bool wait_for_start() {
  return std::unique_lock(shim::starting(), std::chrono::milliseconds(500)).owns_lock();
}

// Three threads may abort the communicator, which frees it: the caller of `abort`, the watchdog, and a thread that
// finds a timeout or an error when it starts a collective. libtorch only makes the other two wait for the watchdog.
class AbortableNccl final : public shim::GuardedBackend<Nccl> {
 public:
  template <typename... Args>
  explicit AbortableNccl(Args&&... args) : GuardedBackend(std::forward<Args>(args)...) {
    // libtorch calls this after it has recorded a failure, and before it aborts the communicator.
    registerAbortHook(/*hook_id=*/0, [] { wait_for_start(); });
  }

  void abort() override {
    *aborted_ = true;
    const std::lock_guard only_caller(aborting_);
    // If a start is still running after a failure, its thread or the watchdog is aborting the communicator.
    if (wait_for_start() || !has_failed()) {
      Nccl::abort();
    }
  }

  // A healthy group is shut down gracefully, because a peer may still be reading this rank's data. If a peer
  // on this machine hangs, the shutdown can block until that process exits, and so would an abort. Drop the
  // last handle of a group on a thread that nothing waits for.
  ~AbortableNccl() override {
    shim::swallowed([this] {
      if (*aborted_ || has_failed()) {
        abort();
        shut_down_without_warnings();
      } else {
        shutdown();
      }
    });
  }

 private:
  bool has_failed() override {
    return getError() != c10d::ErrorType::SUCCESS;
  }

  // libtorch warns of a leak if an aborted group is not shut down, and of the aborted collectives if it is.
  void shut_down_without_warnings() {
    static std::mutex changing_level;
    const std::lock_guard lock(changing_level);
    const int level = std::exchange(FLAGS_caffe2_log_level, c10::GLOG_ERROR);
    shim::swallowed([this] { shutdown(); });
    FLAGS_caffe2_log_level = level;
  }

  std::mutex aborting_;
};

} // namespace

Status shim::backend_new(
    const c10::intrusive_ptr<c10d::Store>& store, int32_t rank, int32_t world_size,
    int32_t device, int64_t timeout_ms, const shim::AbortFlag& aborted, c10d::Backend** out) {
  return shim::guarded([&] {
    auto options = Nccl::Options::create();
    options->timeout = std::chrono::milliseconds(timeout_ms);
    auto backend =
        c10::make_intrusive<AbortableNccl>(aborted, store, rank, world_size, options);
    const at::Device where(at::kCUDA, static_cast<c10::DeviceIndex>(device));
    c10::cuda::CUDAGuard guard(where);
    // This creates the communicator, together with the other ranks.
    backend->setBoundDeviceId(where);
    *out = backend.release();
  });
}

const char* shim::last_error() {
  // libtorch has loaded NCCL, which ignores the communicator in this call.
  static const auto get = reinterpret_cast<decltype(&ncclGetLastError)>(::dlsym(RTLD_DEFAULT, "ncclGetLastError"));
  return get == nullptr ? "" : get(nullptr);
}
