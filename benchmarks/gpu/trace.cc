// A CUPTI library that writes a timeline of any CUDA program to the file $GPU_TRACE.PID. The driver loads it from
// CUDA_INJECTION64_PATH. Each line has a kind, a start and an end in nanoseconds of Unix time, a stream or a thread,
// and a name, separated by tabs. The kinds are `gpu` for kernels, copies and fills, and `host` for slow API calls.
#include <cupti.h>
#include <cxxabi.h>
#include <unistd.h>

#include <chrono>
#include <cinttypes>
#include <cstdio>
#include <cstdlib>
#include <fstream>
#include <mutex>
#include <string>
#include <thread>
#include <unordered_map>

namespace {

constexpr uint64_t kSlowCallNanoseconds = 1'000'000;
constexpr size_t kBufferBytes = 2 << 20;
constexpr size_t kNameLength = 240;

struct Trace {
  std::FILE* file = nullptr;
  // What turns CUPTI's time into Unix time.
  uint64_t offset = 0;
  std::unordered_map<std::string, std::string> demangled;
  std::mutex writing, flushing;
  bool has_ended = false;
};

// Never destroyed, because CUPTI's threads outlive the static destructors.
Trace& trace = *new Trace;

void check(CUptiResult result) {
  if (result != CUPTI_SUCCESS) {
    const char* text = "unknown";
    cuptiGetResultString(result, &text);
    std::fprintf(stderr, "the GPU trace is incomplete: %s\n", text);
  }
}

const char* kernel_name(const char* symbol) {
  const auto [entry, is_new] = trace.demangled.try_emplace(symbol ? symbol : "unnamed");
  if (is_new) {
    // The demangler would read a plain name such as `f` as a type.
    const bool is_mangled = entry->first.starts_with("_Z");
    char* const name = is_mangled ? abi::__cxa_demangle(symbol, nullptr, nullptr, nullptr) : nullptr;
    entry->second = std::string(name ? name : entry->first).substr(0, kNameLength);
    std::free(name);
  }
  return entry->second.c_str();
}

const char* copy_name(uint8_t kind) {
  switch (kind) {
    case CUPTI_ACTIVITY_MEMCPY_KIND_HTOD:
      return "memcpy to the GPU";
    case CUPTI_ACTIVITY_MEMCPY_KIND_DTOH:
      return "memcpy to the host";
    default:
      return "memcpy on the GPU";
  }
}

std::string thread_name(uint32_t id) {
  std::string name;
  std::getline(std::ifstream("/proc/self/task/" + std::to_string(id) + "/comm"), name);
  return name + ":" + std::to_string(id);
}

template <typename Record>
void write_line(const char* kind, const Record& record, const std::string& place, const char* name) {
  // Work that had not finished at a forced flush has no times.
  if (record.start != 0 && record.end >= record.start) {
    std::fprintf(
        trace.file, "%s\t%" PRIu64 "\t%" PRIu64 "\t%s\t%s\n", kind, record.start + trace.offset,
        record.end + trace.offset, place.c_str(), name);
  }
}

void write_record(const CUpti_Activity* record) {
  if (record->kind == CUPTI_ACTIVITY_KIND_CONCURRENT_KERNEL) {
    const auto& kernel = *reinterpret_cast<const CUpti_ActivityKernel10*>(record);
    write_line("gpu", kernel, std::to_string(kernel.streamId), kernel_name(kernel.name));
  } else if (record->kind == CUPTI_ACTIVITY_KIND_MEMCPY) {
    const auto& copy = *reinterpret_cast<const CUpti_ActivityMemcpy6*>(record);
    write_line("gpu", copy, std::to_string(copy.streamId), copy_name(copy.copyKind));
  } else if (record->kind == CUPTI_ACTIVITY_KIND_MEMSET) {
    const auto& fill = *reinterpret_cast<const CUpti_ActivityMemset4*>(record);
    write_line("gpu", fill, std::to_string(fill.streamId), "memset");
  } else if (record->kind == CUPTI_ACTIVITY_KIND_RUNTIME || record->kind == CUPTI_ACTIVITY_KIND_DRIVER) {
    const auto& call = *reinterpret_cast<const CUpti_ActivityAPI*>(record);
    if (call.end > call.start + kSlowCallNanoseconds) {
      const bool is_runtime = record->kind == CUPTI_ACTIVITY_KIND_RUNTIME;
      const char* name = nullptr;
      cuptiGetCallbackName(is_runtime ? CUPTI_CB_DOMAIN_RUNTIME_API : CUPTI_CB_DOMAIN_DRIVER_API, call.cbid, &name);
      write_line("host", call, thread_name(call.threadId), name ? name : "unnamed");
    }
  }
}

void CUPTIAPI lend_buffer(uint8_t** buffer, size_t* bytes, size_t* most_records) {
  *buffer = static_cast<uint8_t*>(std::malloc(kBufferBytes));
  *bytes = kBufferBytes;
  *most_records = 0;
}

void CUPTIAPI drain_buffer(CUcontext, uint32_t, uint8_t* buffer, size_t, size_t filled) {
  const std::lock_guard lock(trace.writing);
  for (CUpti_Activity* record = nullptr; cuptiActivityGetNextRecord(buffer, filled, &record) == CUPTI_SUCCESS;) {
    write_record(record);
  }
  std::fflush(trace.file);
  std::free(buffer);
}

// A process that skips its exit handlers loses only the records since the last of these flushes.
void flush_periodically() {
  while (true) {
    std::this_thread::sleep_for(std::chrono::milliseconds(100));
    const std::lock_guard lock(trace.flushing);
    if (trace.has_ended) {
      return;
    }
    cuptiActivityFlushAll(0);
  }
}

void flush_at_exit() {
  const std::lock_guard lock(trace.flushing);
  trace.has_ended = true;
  cuptiActivityFlushAll(CUPTI_ACTIVITY_FLAG_FLUSH_FORCED);
}

} // namespace

extern "C" int InitializeInjection() {
  const char* const prefix = std::getenv("GPU_TRACE");
  trace.file = prefix ? std::fopen((prefix + ("." + std::to_string(::getpid()))).c_str(), "we") : nullptr;
  if (trace.file == nullptr) {
    std::fputs("no GPU trace: GPU_TRACE must name a file in a writable folder\n", stderr);
    return 1;
  }
  check(cuptiSetThreadIdType(CUPTI_ACTIVITY_THREAD_ID_TYPE_SYSTEM));
  check(cuptiActivityRegisterCallbacks(lend_buffer, drain_buffer));
  for (const auto kind :
       {CUPTI_ACTIVITY_KIND_CONCURRENT_KERNEL, CUPTI_ACTIVITY_KIND_MEMCPY, CUPTI_ACTIVITY_KIND_MEMSET,
        CUPTI_ACTIVITY_KIND_RUNTIME, CUPTI_ACTIVITY_KIND_DRIVER}) {
    check(cuptiActivityEnable(kind));
  }
  if (uint64_t now = 0; cuptiGetTimestamp(&now) == CUPTI_SUCCESS) {
    const std::chrono::nanoseconds unix_time = std::chrono::system_clock::now().time_since_epoch();
    const std::lock_guard lock(trace.writing);
    trace.offset = unix_time.count() - now;
  }
  std::atexit(flush_at_exit);
  std::thread(flush_periodically).detach();
  return 1;
}
