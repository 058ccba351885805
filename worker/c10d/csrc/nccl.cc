// libc10d_nccl.so: NCCL process groups and CUDA runtime calls. It links against libtorch_cuda, and is loaded
// only after that library has loaded.
#include "nccl_abi.h"

#include <status.h>

#include <ATen/ops/empty.h>
#include <c10/cuda/CUDACachingAllocator.h>
#include <c10/cuda/CUDAException.h>
#include <c10/cuda/CUDAGuard.h>
#include <c10/cuda/CUDAStream.h>
#include <c10/util/Logging.h>
#include <torch/csrc/distributed/c10d/nccl2/ProcessGroupNCCL.hpp>

#include <cuda_runtime_api.h>

#include <dlfcn.h>

#include <chrono>
#include <cstring>
#include <mutex>
#include <string>
#include <utility>

static_assert(CUDART_VERSION / 1000 == 13, "device_count names the driver and the GPUs that CUDA 13 needs");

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

Status backend_new(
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

const char* last_error() {
  // libtorch has loaded NCCL, which ignores the communicator in this call.
  static const auto get = reinterpret_cast<decltype(&ncclGetLastError)>(::dlsym(RTLD_DEFAULT, "ncclGetLastError"));
  return get == nullptr ? "" : get(nullptr);
}

Status device_count(int32_t* out) {
  return shim::guarded([&] {
    *out = 0;
    const cudaError_t found = cudaGetDeviceCount(out);
    // Avoid c10's error macros here: they query the devices themselves.
    if (found == cudaErrorInsufficientDriver) {
      int driver = 0;
      cudaDriverGetVersion(&driver);
      TORCH_CHECK(
          false, "its driver is for CUDA ", driver / 1000, ".", driver % 1000 / 10,
          ", and CUDA 13 needs driver 580 or newer, or on a data-centre GPU the libraries of NVIDIA's "
          "package cuda-compat-13-0 first in LD_LIBRARY_PATH");
    }
    TORCH_CHECK(
        found == cudaSuccess || found == cudaErrorNoDevice, "CUDA says: ",
        cudaGetErrorString(found));
    cudaDeviceProp first;
    if (*out > 0 && cudaGetDeviceProperties(&first, 0) == cudaSuccess) {
      TORCH_CHECK(
          first.major * 10 + first.minor >= 75, first.name, " has compute capability ", first.major,
          ".", first.minor, ", and CUDA 13 needs 7.5 or newer (CUDA_VISIBLE_DEVICES selects other GPUs)");
    }
  });
}

Status device_info(int32_t index, DeviceInfo* out) {
  return shim::guarded([&] {
    cudaDeviceProp properties;
    C10_CUDA_CHECK(cudaGetDeviceProperties(&properties, index));
    static_assert(sizeof(out->name) == sizeof(properties.name));
    std::memcpy(out->name, properties.name, sizeof(out->name));
    static_assert(sizeof(out->uuid) == sizeof(properties.uuid));
    std::memcpy(out->uuid, &properties.uuid, sizeof(out->uuid));
    out->capability_major = properties.major;
    out->capability_minor = properties.minor;
    out->total_memory = properties.totalGlobalMem;
  });
}

Status synchronize(int32_t index) {
  return shim::guarded([&] {
    c10::cuda::CUDAGuard guard(static_cast<c10::DeviceIndex>(index));
    C10_CUDA_CHECK(cudaDeviceSynchronize());
  });
}

Status empty_cache() {
  return shim::guarded([] { c10::cuda::CUDACachingAllocator::emptyCache(); });
}

Status free_memory(int32_t index, uint64_t* out) {
  return shim::guarded([&] {
    c10::cuda::CUDAGuard guard(static_cast<c10::DeviceIndex>(index));
    size_t available = 0, total = 0;
    C10_CUDA_CHECK(cudaMemGetInfo(&available, &total));
    *out = available;
  });
}

Status copy_to_host(const at::Tensor& from, at::Tensor** out, void** event) {
  return shim::guarded([&] {
    c10::cuda::CUDAGuard guard(from.device());
    // Pinned memory makes the copy asynchronous. libtorch does not reuse it until the copy is done.
    const auto options = from.options().device(at::kCPU).pinned_memory(true);
    auto to = at::empty(from.sizes(), options, from.suggest_memory_format());
    to.copy_(from, /*non_blocking=*/true);
    cudaEvent_t recorded;
    C10_CUDA_CHECK(cudaEventCreateWithFlags(&recorded, cudaEventDisableTiming));
    *event = recorded;
    C10_CUDA_CHECK(cudaEventRecord(recorded, c10::cuda::getCurrentCUDAStream()));
    *out = new at::Tensor(std::move(to));
  });
}

Status event_wait(void* event) {
  return shim::guarded([&] {
    const auto recorded = static_cast<cudaEvent_t>(event);
    cudaError_t found = cudaEventQuery(recorded);
    if (found == cudaErrorNotReady) {
      // Clear cudaErrorNotReady, or it would be mistaken for the error of a later call.
      (void)cudaGetLastError();
      found = cudaEventSynchronize(recorded);
    }
    C10_CUDA_CHECK(found);
  });
}

void event_free(void* event) {
  (void)cudaEventDestroy(static_cast<cudaEvent_t>(event));
}

// cuDNN compiles some kernels with NVRTC, which opens libnvrtc-builtins by file name only. Preloading it from
// the directory of the CUDA runtime lets that lookup succeed.
void load_nvrtc_builtins() {
  Dl_info runtime;
  if (::dladdr(reinterpret_cast<void*>(&cudaGetDeviceCount), &runtime) != 0) {
    const std::string file = runtime.dli_fname;
    const auto name = c10::str(
        file.substr(0, file.rfind('/') + 1), "libnvrtc-builtins.so.", CUDART_VERSION / 1000, ".",
        CUDART_VERSION % 1000 / 10);
    (void)::dlopen(name.c_str(), RTLD_LAZY | RTLD_LOCAL);
  }
}

} // namespace

extern "C" __attribute__((visibility("default"))) const shim::NcclTable* c10d_nccl_table() {
  load_nvrtc_builtins();
  static const shim::NcclTable table{
      backend_new, last_error, device_count, device_info, synchronize, empty_cache, free_memory, copy_to_host,
      event_wait, event_free, shim::graph_begin, shim::graph_end, shim::graph_replay, shim::graph_free};
  return &table;
}
