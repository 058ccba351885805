// Calls of the CUDA runtime, and the entry point of libc10d_nccl.so. That library links against libtorch_cuda, and is
// loaded only after it.
#include "library.h"

#include <status.h>

#include <ATen/ops/empty.h>
#include <c10/cuda/CUDACachingAllocator.h>
#include <c10/cuda/CUDAException.h>
#include <c10/cuda/CUDAGuard.h>
#include <c10/cuda/CUDAStream.h>

#include <cuda_runtime_api.h>

#include <dlfcn.h>

#include <cstring>
#include <map>
#include <mutex>
#include <string>

static_assert(CUDART_VERSION / 1000 == 13, "device_count names the driver and the GPUs that CUDA 13 needs");

namespace {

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

Status current_stream(int32_t index, void** out) {
  return shim::guarded([&] { *out = c10::cuda::getCurrentCUDAStream(static_cast<c10::DeviceIndex>(index)).stream(); });
}

// libtorch hands the streams of its pool out in turn, so a capture or NCCL could get the same one.
Status side_stream(int32_t index, int64_t* out) {
  return shim::guarded([&] {
    static std::mutex lock;
    static std::map<int32_t, cudaStream_t> streams;
    const auto device = static_cast<c10::DeviceIndex>(index);
    const std::lock_guard guard(lock);
    if (streams[index] == nullptr) {
      const c10::cuda::CUDAGuard on_device(device);
      C10_CUDA_CHECK(cudaStreamCreateWithPriority(&streams[index], cudaStreamNonBlocking, 0));
    }
    *out = c10::cuda::getStreamFromExternal(streams[index], device).id();
  });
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

extern "C" __attribute__((visibility("default"))) const shim::Library* c10d_nccl_table() {
  load_nvrtc_builtins();
  static const shim::Library table{
      shim::backend_new, shim::last_error, device_count, device_info, synchronize, empty_cache, free_memory,
      copy_to_host, event_wait, event_free, current_stream, side_stream,
      shim::graph_begin, shim::graph_end, shim::graph_replay, shim::graph_free};
  return &table;
}
