// Adapts a real GPU for `make gpu-check` on one machine: several ranks can share it, and a test can break it
// for one process. Only `libfakenccl.so`, which is preloaded with the real CUDA runtime, contains this file.
#include "../device.h"
#include "sharing.h"

#include <dlfcn.h>
#include <unistd.h>

#include <cstdio>
#include <cstdlib>
#include <string>
#include <thread>

namespace {

// A kernel that writes to an invalid address. Like a device-side assertion, it causes a sticky error that
// lasts until the process exits.
const char* const kBroken = R"(
.version 7.0
.target sm_80
.address_size 64
.visible .entry broken() {
  .reg .b64 %nowhere;
  mov.u64 %nowhere, 8;
  st.global.u64 [%nowhere], %nowhere;
  ret;
}
)";

void break_device() {
  void* const driver = ::dlopen("libcuda.so.1", RTLD_LAZY);
  using Load = int (*)(void** module, const void* image);
  using Find = int (*)(void** function, void* module, const char* name);
  using Launch = int (*)(
      void* function, unsigned, unsigned, unsigned, unsigned, unsigned, unsigned, unsigned shared,
      void* stream, void** arguments, void** extra);
  const auto load = reinterpret_cast<Load>(::dlsym(driver, "cuModuleLoadData"));
  const auto find = reinterpret_cast<Find>(::dlsym(driver, "cuModuleGetFunction"));
  const auto launch = reinterpret_cast<Launch>(::dlsym(driver, "cuLaunchKernel"));
  if (load == nullptr || find == nullptr || launch == nullptr) {
    // There is no real driver. The fake runtime simulates the fault itself.
    return;
  }
  void *module = nullptr, *function = nullptr;
  // cudaSetDevice makes the runtime's context current on this thread.
  const bool broken = cudaSetDevice(0) == cudaSuccess && load(&module, kBroken) == 0 &&
      find(&function, module, "broken") == 0 &&
      launch(function, 1, 1, 1, 1, 1, 1, 0, nullptr, nullptr, nullptr) == 0;
  if (!broken) {
    std::fputs("the GPU could not be broken\n", stderr);
  }
}

// Waits for a test to request a fault, then breaks this process's device.
void watch() {
  const std::string told = "fault." + std::to_string(::getpid());
  while (!fake::is_told(told)) {
    ::usleep(10000);
  }
  break_device();
}

} // namespace

// Collectives are never captured in a CUDA graph.
bool fake::is_recording() {
  return false;
}

void fake::record(std::function<void()>) {}

// The first call also starts the fault watcher, since until then the worker must be single-threaded.
extern "C" cudaError_t cudaGetDeviceProperties(cudaDeviceProp* out, int index) {
  const auto error = sharing::properties(out, index);
  static const bool watched = [] {
    std::thread(watch).detach();
    return true;
  }();
  (void)watched;
  return error;
}
