// NVRTC and the driver's modules, for the project's own kernels. Their CUDA source is compiled for the CPU here, and a
// block's threads are coroutines that take turns at each barrier. That shows wrong indices and arithmetic, but no races.
#include "device.h"

#include <ucontext.h>

#include <algorithm>
#include <bit>
#include <cmath>
#include <cstdlib>
#include <cstring>
#include <filesystem>
#include <map>
#include <mutex>
#include <string>

namespace emulator {

using std::max;
using std::min;

constexpr unsigned kThreads = 256;
uint3 threadIdx, blockIdx, gridDim;

// Binds a kernel to a copy of its argument. The result runs one thread.
using Kernel = std::function<std::function<void()>(const void* argument)>;
using Module = std::map<std::string, Kernel>;
Module modules[3];

template <typename Argument>
bool declare(Module& module, const char* name, void (*kernel)(const Argument&)) {
  module[name] = [kernel](const void* argument) {
    return [kernel, copy = *static_cast<const Argument*>(argument)] { kernel(copy); };
  };
  return true;
}

// swapcontext makes a system call, so it only starts each coroutine.
using Place = void* [5];
Place scheduler, places[kThreads];
const std::function<void()>* body;
bool ended[kThreads];

[[gnu::noipa]] void jump(Place to) {
  __builtin_longjmp(to, 1);
}

[[gnu::noipa]] void pass(Place from, Place to) {
  if (__builtin_setjmp(from) == 0) {
    jump(to);
  }
}

void barrier() {
  pass(places[threadIdx.x], scheduler);
}

[[gnu::noipa]] void start(unsigned thread) {
  alignas(16) static char stacks[kThreads][32 << 10];
  static ucontext_t context;
  getcontext(&context);
  context.uc_stack = {stacks[thread], 0, sizeof stacks[thread]};
  makecontext(&context, [] {
    for (;;) {
      barrier();
      (*body)();
      ended[threadIdx.x] = true;
    }
  }, 0);
  threadIdx.x = thread;
  if (__builtin_setjmp(scheduler) == 0) {
    setcontext(&context);
  }
}

void run_block() {
  std::fill_n(ended, kThreads, false);
  for (unsigned running = kThreads; running == kThreads; running = std::count(ended, ended + kThreads, false)) {
    for (threadIdx.x = 0; threadIdx.x < kThreads; ++threadIdx.x) {
      pass(scheduler, places[threadIdx.x]);
    }
  }
  // Every thread of a block must reach each barrier.
  if (std::count(ended, ended + kThreads, false) != 0) {
    std::abort();
  }
}

void run(uint3 grid, const std::function<void()>& thread) {
  static std::mutex lock;
  const std::lock_guard guard(lock);
  for (static unsigned started = 0; started < kThreads; ++started) {
    start(started);
  }
  body = &thread, gridDim = grid;
  for (blockIdx.z = 0; blockIdx.z < grid.z; ++blockIdx.z) {
    for (blockIdx.y = 0; blockIdx.y < grid.y; ++blockIdx.y) {
      for (blockIdx.x = 0; blockIdx.x < grid.x; ++blockIdx.x) {
        run_block();
      }
    }
  }
}

float rsqrtf(float value) {
  return 1 / std::sqrt(value);
}

#undef __device__
#undef __shared__
#define __device__
#define __shared__ static
#define __syncthreads barrier
#define FOR(index, count) for (int index = 0; index < (count); index++)
#define KERNEL(name, Argument) \
  void name(const Argument&); \
  const bool name##_is_declared = declare(modules[ELEMENT], #name, name); \
  void name(const Argument& p)

namespace float32 {
#define ELEMENT 0
#include <kernels.cu>
#undef ELEMENT
} // namespace float32

namespace float16 {
float widen(unsigned short bits) {
  return std::bit_cast<_Float16>(bits);
}
unsigned narrow(float low, float high) {
  const auto round = [](float value) -> unsigned { return std::bit_cast<unsigned short>(static_cast<_Float16>(value)); };
  return round(low) | round(high) << 16;
}
#define ELEMENT 1
#include <kernels.cu>
#undef ELEMENT
} // namespace float16

namespace bfloat16 {
float widen(unsigned short bits) {
  return std::bit_cast<float>(static_cast<unsigned>(bits) << 16);
}
unsigned narrow(float low, float high) {
  const auto round = [](float value) {
    const auto bits = std::bit_cast<unsigned>(value);
    return std::isnan(value) ? 0x7fff : (bits + 0x7fff + (bits >> 16 & 1)) >> 16;
  };
  return round(low) | round(high) << 16;
}
#define ELEMENT 2
#include <kernels.cu>
#undef ELEMENT
} // namespace bfloat16

// A program, and the machine code that it compiles to, is the number of its module.
struct Program {
  int element = -1;
};

enum { kInvalidValue = 1, kCompilationFailed = 6, kInvalidHandle = 400, kNotFound = 500 };

} // namespace emulator

extern "C" {

int nvrtcCreateProgram(emulator::Program** out, const char*, const char*, int, const char**, const char**) {
  *out = new emulator::Program;
  return 0;
}

// A GPU that does not compute has no compiler, so its workers fall back to libtorch's kernels.
int nvrtcCompileProgram(emulator::Program* program, int count, const char** options) {
  for (int i = 0; i < count && fake::kernels() != nullptr; ++i) {
    std::sscanf(options[i], "-DELEMENT=%d", &program->element);
  }
  return program->element < 0 ? emulator::kCompilationFailed : 0;
}

int nvrtcGetProgramLogSize(emulator::Program*, size_t* out) {
  *out = 0;
  return 0;
}

int nvrtcGetCUBINSize(emulator::Program* program, size_t* out) {
  *out = sizeof *program;
  return 0;
}

int nvrtcGetCUBIN(emulator::Program* program, char* out) {
  std::memcpy(out, program, sizeof *program);
  return 0;
}

int nvrtcDestroyProgram(emulator::Program** program) {
  delete *program;
  return 0;
}

int cuModuleLoadData(emulator::Module** out, const emulator::Program* image) {
  *out = &emulator::modules[image->element];
  return 0;
}

int cuModuleGetFunction(emulator::Module::value_type** out, emulator::Module* module, const char* name) {
  const auto found = module->find(name);
  if (found == module->end()) {
    return emulator::kNotFound;
  }
  *out = &*found;
  return 0;
}

int cuLaunchKernel(
    const emulator::Module::value_type* kernel, unsigned x, unsigned y, unsigned z, unsigned threads, unsigned, unsigned,
    unsigned, cudaStream_t stream, void** arguments, void**) {
  const auto has_it = [&](const emulator::Module& module) {
    return std::any_of(module.begin(), module.end(), [&](const auto& known) { return &known == kernel; });
  };
  if (std::none_of(std::begin(emulator::modules), std::end(emulator::modules), has_it)) {
    return emulator::kInvalidHandle;
  }
  if (threads != emulator::kThreads || x == 0 || std::min(y, z) == 0 || std::max(y, z) > 65535) {
    return emulator::kInvalidValue;
  }
  fake::trace("launch", kernel->first.c_str());
  const char* skipped = std::getenv("FAKEGPU_SKIPS_KERNEL");
  if (skipped != nullptr && kernel->first == skipped) {
    static const bool is_first = std::filesystem::create_directory(fake::folder() + "/skips-a-kernel");
    if (is_first) {
      return 0;
    }
  }
  const auto work = [grid = uint3{x, y, z}, thread = kernel->second(arguments[0])] { emulator::run(grid, thread); };
  fake::wait(stream);
  fake::is_recording() ? fake::record(work) : work();
  return fake::fault();
}

} // extern "C"
