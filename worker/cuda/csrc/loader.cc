// Loads libtorch_cuda and libc10d_nccl.so at run time. A binary linked against them could not start on a
// machine without CUDA.
#include "library.h"

#include <nccl_backend.h>
#include <status.h>

#include <ATen/Context.h>
#include <ATen/ops/empty.h>
#include <c10/core/DeviceGuard.h>
#include <c10/core/Event.h>
#include <c10/core/StreamGuard.h>
#include <torch/csrc/distributed/c10d/TCPStore.hpp>

#include <dlfcn.h>

#include <atomic>
#include <cstdlib>
#include <map>
#include <mutex>
#include <string>

namespace {

// Set once, after the library is loaded; it is never unloaded.
std::atomic<const shim::Library*> table{nullptr};

const shim::Library& loaded() {
  const auto* found = table.load();
  TORCH_CHECK(found != nullptr, "CUDA is not loaded: call cuda::load first");
  return *found;
}

// Returns the directory that libtorch_cpu was loaded from, with a trailing slash, or an empty string.
std::string libtorch_folder() {
  Dl_info info;
  // Look up a class's type information, which only libtorch_cpu has: the address of a function could be that
  // of a stub in this binary.
  if (::dladdr(&typeid(c10d::TCPStore), &info) == 0 || info.dli_fname == nullptr) {
    return {};
  }
  const std::string file = info.dli_fname;
  const auto slash = file.rfind('/');
  return file.find("libtorch_cpu") == std::string::npos || slash == std::string::npos
      ? std::string()
      : file.substr(0, slash + 1);
}

std::string reason() {
  const char* message = ::dlerror();
  return message == nullptr ? "unknown reason" : message;
}

void rethrow(Status status, const std::string& suffix = {}) {
  if (status.kind != kOk) {
    const std::string message = status.message;
    std::free(status.message);
    TORCH_CHECK(false, message, suffix);
  }
}

// Returns the same stream each time, because the allocator caches memory per stream. Captures and NCCL take theirs
// from the pool of normal priority, so they never get this one.
c10::Stream copy_stream(at::Device gpu) {
  static std::mutex lock;
  static std::map<c10::DeviceIndex, c10::Stream> streams;
  const std::lock_guard guard(lock);
  if (streams.count(gpu.index()) == 0) {
    const c10::impl::VirtualGuardImpl cuda(at::kCUDA);
    streams.emplace(gpu.index(), cuda.getStreamFromGlobalPool(gpu, /*isHighPriority=*/true));
  }
  return streams.at(gpu.index());
}

c10::Stream stream_with_id(int32_t index, int64_t id) {
  return c10::Stream::unpack3(id, static_cast<c10::DeviceIndex>(index), at::kCUDA);
}

c10::Stream side_stream(int32_t index) {
  int64_t id = 0;
  rethrow(loaded().side_stream(index, &id));
  return stream_with_id(index, id);
}

c10::Stream current_stream(at::Device gpu) {
  return c10::impl::VirtualGuardImpl(at::kCUDA).getStream(gpu);
}

// Makes the further work of `waiting` follow the work that `awaited` has now.
void wait_stream(c10::Stream waiting, c10::Stream awaited) {
  c10::Event event(at::kCUDA);
  event.record(awaited);
  event.block(waiting);
}

} // namespace

c10::intrusive_ptr<c10d::Backend> shim::nccl_backend(
    const c10::intrusive_ptr<c10d::Store>& store, int32_t rank, int32_t world_size,
    int32_t device, int64_t timeout_ms, const AbortFlag& aborted) {
  c10d::Backend* backend = nullptr;
  const Status created = loaded().backend_new(store, rank, world_size, device, timeout_ms, aborted, &backend);
  // libtorch leaves NCCL's cause out of this error.
  rethrow(created, nccl_cause());
  return c10::intrusive_ptr<c10d::Backend>::reclaim(backend);
}

std::string shim::nccl_cause() {
  const std::string cause = loaded().last_error();
  return cause.empty() ? cause : "\nNCCL Last Error: " + cause;
}

void shim::check_device(int32_t index) {
  // Any query of the context returns such an error.
  uint64_t unused = 0;
  rethrow(loaded().free_memory(index, &unused));
}

Status shim_cuda_load_libtorch() {
  return shim::guarded([] {
    // Load the driver first: without it, mapping half a gigabyte of libtorch_cuda would be wasted.
    TORCH_CHECK(
        ::dlopen("libcuda.so.1", RTLD_LAZY | RTLD_LOCAL) != nullptr,
        "no NVIDIA driver: ", reason());
    // Global, because libc10d_nccl.so resolves its symbols against it, and lazy,
    // because most of its kernels are never called.
    const std::string name = "libtorch_cuda.so";
    if (::dlopen((libtorch_folder() + name).c_str(), RTLD_LAZY | RTLD_GLOBAL) != nullptr) {
      return;
    }
    const std::string first = reason();
    TORCH_CHECK(::dlopen(name.c_str(), RTLD_LAZY | RTLD_GLOBAL) != nullptr, first);
  });
}

Status shim_cuda_load_shim(const char* path) {
  return shim::guarded([&] {
    void* library = ::dlopen(path, RTLD_LAZY | RTLD_LOCAL);
    TORCH_CHECK(library != nullptr, reason());
    void* symbol = ::dlsym(library, "c10d_nccl_table");
    TORCH_CHECK(symbol != nullptr, path, " is not this crate's NCCL library");
    table = reinterpret_cast<decltype(&c10d_nccl_table)>(symbol)();
  });
}

Status shim_cuda_device_count(int32_t* out) {
  return shim::guarded([&] { rethrow(loaded().device_count(out)); });
}

Status shim_cuda_device_info(int32_t index, DeviceInfo* out) {
  return shim::guarded([&] { rethrow(loaded().device_info(index, out)); });
}

Status shim_cuda_synchronize(int32_t index) {
  return shim::guarded([&] { rethrow(loaded().synchronize(index)); });
}

Status shim_cuda_empty_cache() {
  return shim::guarded([&] { rethrow(loaded().empty_cache()); });
}

void shim_cuda_configure_cudnn(bool benchmark, bool deterministic) {
  at::globalContext().setBenchmarkCuDNN(benchmark);
  at::globalContext().setDeterministicCuDNN(deterministic);
}

bool shim_cuda_uses_tf32(bool products) {
  const auto operation = products ? at::Float32Op::MATMUL : at::Float32Op::CONV;
  return at::globalContext().float32Precision(at::Float32Backend::CUDA, operation) == at::Float32Precision::TF32;
}

void shim_cuda_use_tf32(bool products, bool allowed) {
  const auto operation = products ? at::Float32Op::MATMUL : at::Float32Op::CONV;
  const auto precision = allowed ? at::Float32Precision::TF32 : at::Float32Precision::IEEE;
  at::globalContext().setFloat32Precision(at::Float32Backend::CUDA, operation, precision);
}

Status shim_cuda_free_memory(int32_t index, uint64_t* out) {
  return shim::guarded([&] { rethrow(loaded().free_memory(index, out)); });
}

Status shim_cuda_copy_to_host(at::Tensor* from, at::Tensor** out, void** event) {
  return shim::guarded([&] { rethrow(loaded().copy_to_host(*from, out, event)); });
}

Status shim_cuda_event_wait(void* event) {
  return shim::guarded([&] { rethrow(loaded().event_wait(event)); });
}

void shim_cuda_event_free(void* event) {
  shim::swallowed([&] { loaded().event_free(event); });
}

Status shim_cuda_pinned(int32_t index, int64_t bytes, at::Tensor** out) {
  return shim::guarded([&] {
    // Without the guard, a new thread could create a context on GPU 0.
    const c10::DeviceGuard guard(at::Device(at::kCUDA, static_cast<c10::DeviceIndex>(index)));
    *out = new at::Tensor(at::empty({bytes}, at::TensorOptions(at::kByte).pinned_memory(true)));
  });
}

Status shim_cuda_upload(int32_t index, at::Tensor* from, at::Tensor** out) {
  return shim::guarded([&] {
    const at::Device gpu(at::kCUDA, static_cast<c10::DeviceIndex>(index));
    const c10::StreamGuard guard(copy_stream(gpu));
    *out = new at::Tensor(from->pin_memory().to(gpu, from->scalar_type(), /*non_blocking=*/true));
  });
}

Status shim_cuda_upload_join(at::Tensor* uploaded) {
  return shim::guarded([&] {
    const auto current = current_stream(uploaded->device());
    wait_stream(current, copy_stream(uploaded->device()));
    // A later upload must not reuse this memory while the current stream still reads it.
    uploaded->record_stream(current);
  });
}

Status shim_cuda_current_stream(int32_t index, void** out) {
  return shim::guarded([&] { rethrow(loaded().current_stream(index, out)); });
}

Status shim_cuda_side_enter(int32_t index, int64_t* previous) {
  return shim::guarded([&] {
    const auto side = side_stream(index);
    wait_stream(side, current_stream(side.device()));
    *previous = c10::impl::VirtualGuardImpl(at::kCUDA).exchangeStream(side).id();
  });
}

void shim_cuda_side_leave(int32_t index, int64_t previous) {
  shim::swallowed([&] { c10::impl::VirtualGuardImpl(at::kCUDA).exchangeStream(stream_with_id(index, previous)); });
}

Status shim_cuda_side_join(int32_t index) {
  return shim::guarded([&] {
    const auto side = side_stream(index);
    wait_stream(current_stream(side.device()), side);
  });
}

Status shim_cuda_graph_begin(int32_t index, void** out) {
  return shim::guarded([&] { rethrow(loaded().graph_begin(index, out)); });
}

Status shim_cuda_graph_end(void* graph) {
  return shim::guarded([&] { rethrow(loaded().graph_end(graph)); });
}

Status shim_cuda_graph_replay(void* graph) {
  return shim::guarded([&] { rethrow(loaded().graph_replay(graph)); });
}

void shim_cuda_graph_free(void* graph) {
  shim::swallowed([&] { loaded().graph_free(graph); });
}
