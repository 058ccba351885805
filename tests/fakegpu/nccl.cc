// A fake NCCL that connects the processes of one machine through files. Collectives really move and sum data,
// in stream order. It needs only the CUDA runtime, which may be fake or real.
//
// As in NCCL's device/prims_simple.h, an aborted collective stops waiting, but still tells its peers that its data has
// arrived. Their collectives then end without an error, and with a wrong result.
#include "device.h"

#include <fcntl.h>
#include <nccl.h>
#include <sys/random.h>
#include <unistd.h>

#include <algorithm>
#include <atomic>
#include <cstdint>
#include <cstdio>
#include <cstdlib>
#include <cstring>
#include <fstream>
#include <functional>
#include <list>
#include <map>
#include <memory>
#include <mutex>
#include <string>
#include <utility>
#include <vector>

namespace {

// Merges a block of a peer's input into the output at the same offset. Peers come in the order of their ranks.
using Combine = std::function<void(int peer, const char* block, size_t size, char* output)>;

constexpr size_t kBlock = 64 << 10;

// Results of up to this many bytes stay in the buffers between the ranks, where an aborted collective finds them.
constexpr size_t kRemembered = 64;

// The text of ncclGetLastError, which belongs to the process and is never cleared.
std::atomic<const char*> last_nccl_error{""};

ncclResult_t fail(ncclResult_t result, const char* cause) {
  last_nccl_error = cause;
  return result;
}

bool is_zero(const char* block, size_t size) {
  static const char zeros[kBlock] = {};
  return std::memcmp(block, zeros, size) == 0;
}

void pause() {
  ::usleep(500);
}

// Whether a thread of this process sleeps or has ended, rather than runs or waits for a processor.
bool is_at_rest(pid_t thread) {
  std::string status;
  std::getline(std::ifstream("/proc/self/task/" + std::to_string(thread) + "/stat"), status);
  return status.empty() || status.find(") S ") != std::string::npos;
}

// Like the real NCCL, it reads this once per process.
bool uses_p2p() {
  static const char* const disabled = std::getenv("NCCL_P2P_DISABLE");
  static const bool uses = disabled == nullptr || std::string(disabled) != "1";
  return uses;
}

// It reads this once too.
bool uses_cumem_host() {
  static const char* const enabled = std::getenv("NCCL_CUMEM_HOST_ENABLE");
  static const bool uses = enabled == nullptr || std::string(enabled) != "0";
  return uses;
}

void require(bool succeeded, const std::string& path) {
  if (!succeeded) {
    std::perror(path.c_str());
    std::abort();
  }
}

// Writes a file atomically, so that a reader finds all of it or nothing. Blocks of zeros become holes.
void write_file(const std::string& path, const void* data, size_t size) {
  const std::string partial = path + ".partial";
  const int file = ::open(partial.c_str(), O_CREAT | O_RDWR | O_CLOEXEC, 0600);
  const auto* from = static_cast<const char*>(data);
  require(size == 0 || ::ftruncate(file, size) == 0, partial);
  for (size_t at = 0; at < size; at += kBlock) {
    const ssize_t length = std::min(kBlock, size - at);
    require(is_zero(from + at, length) || ::pwrite(file, from + at, length, at) == length, partial);
  }
  ::close(file);
  std::rename(partial.c_str(), path.c_str());
}

// A pinned host buffer through which a collective stages its input and output.
struct Buffer {
  char* memory;
  size_t size;
  // The event that completes when the device has finished with the buffer.
  cudaEvent_t free;
  // The communicator that last used the buffer.
  const void* user;
};

bool is_free(const Buffer& buffer) {
  return cudaEventQuery(buffer.free) != cudaErrorNotReady;
}

// The process's buffer pool, which later process groups reuse. Never destroyed: libtorch's threads outlive
// static destructors.
struct Buffers {
  std::mutex lock;
  std::list<Buffer> all;
};

Buffers& buffers() {
  static Buffers* const the = new Buffers;
  return *the;
}

class Communicator;

// The communicator of the last collective.
std::atomic<Communicator*> last_used{nullptr};

struct Collective {
  Communicator* communicator;
  // The name by which a test chooses its start or its end as an injection point.
  std::string name;
  uint64_t number;
  char* memory;
  size_t size;
  // The number of bytes that come from other ranks.
  size_t received;
  Combine combine;
};

class Communicator {
 public:
  // Blocks until all ranks have joined, without a timeout and without a way to interrupt it.
  Communicator(const char* name, int ranks, int rank)
      : ranks(ranks), rank(rank), prefix_(fake::folder() + "/" + name) {
    meet("join");
    // Like the real NCCL, it otherwise connects the ranks while the first collective starts.
    const char* lazily = std::getenv("NCCL_RUNTIME_CONNECT");
    if (lazily != nullptr && std::string(lazily) == "0") {
      connect("in the set-up");
    }
  }

  // Enqueues a collective: the stream copies the input to the host, waits for the other ranks, and copies the
  // output back.
  ncclResult_t add(
      const std::string& name, const void* input, size_t input_size, void* output, size_t output_size,
      cudaStream_t stream, Combine combine) {
    fake::trace("launch", "nccl");
    require_alive("a collective");
    const Start start(*this);
    connect("in a collective");
    fake::Untraced untraced;
    stream_ = stream;
    last_used = this;
    std::lock_guard<std::mutex> lock(buffers().lock);
    Buffer* const buffer = take(std::max(input_size, output_size));
    if (buffer == nullptr) {
      return ncclUnhandledCudaError;
    }
    buffer->user = this;
    const bool only_sends = name == "broadcast" && input_size > 0;
    auto* collective = new Collective{
        this, name, next_++, buffer->memory, input_size, only_sends ? 0 : output_size, std::move(combine)};
    const auto copied = [&](void* to, const void* from, size_t size, cudaMemcpyKind kind) {
      return size == 0 || cudaMemcpyAsync(to, from, size, kind, stream) == cudaSuccess;
    };
    const bool queued = copied(buffer->memory, input, input_size, cudaMemcpyDeviceToHost) &&
        cudaLaunchHostFunc(stream, perform, collective) == cudaSuccess &&
        copied(output, buffer->memory, output_size, cudaMemcpyHostToDevice) &&
        cudaEventRecord(buffer->free, stream) == cudaSuccess;
    return queued ? ncclSuccess : ncclUnhandledCudaError;
  }

  // Aborts the collectives, and waits until the device no longer touches their tensors. The wait is bounded,
  // because a lost device never finishes.
  void abort() {
    require_alive("ncclCommAbort");
    if (starting_ > 0) {
      std::fprintf(stderr, "ncclCommAbort frees what a collective that starts still uses\n");
      std::abort();
    }
    aborted_ = true;
    ::unlink(fake::injection_point().c_str());
    const auto busy = [this] {
      std::lock_guard<std::mutex> lock(buffers().lock);
      const auto& all = buffers().all;
      return std::any_of(all.begin(), all.end(), [this](const Buffer& buffer) {
        return buffer.user == this && !is_free(buffer);
      });
    };
    for (int tries = 0; tries < 4000 && busy(); ++tries) {
      pause();
    }
  }

  // The real NCCL frees a communicator when it aborts or destroys it.
  void require_alive(const char* user) const {
    if (aborted_) {
      std::fprintf(stderr, "%s uses a communicator that was freed\n", user);
      std::abort();
    }
  }

  // Whether a test has simulated a lost peer. The real NCCL notices some deaths at once, and others never.
  bool lost_peer() {
    const auto request = fake::folder() + "/lost-a-peer." + std::to_string(::getpid());
    if (awaits_watchdog_.exchange(false) || ::unlink(request.c_str()) == 0) {
      watchdog_ = ::gettid();
    }
    return watchdog_ != 0 || fake::is_told("lost-a-peer");
  }

  // On request, holds a collective that is about to start on `stream` at a barrier with the watchdog, which learns of
  // a lost peer only then. The collective goes on when the watchdog blocks to wait for it, or has aborted it.
  void meet_watchdog(cudaStream_t stream) {
    const auto request = fake::folder() + "/lose-a-peer-in-a-start." + std::to_string(::getpid());
    if (stream != stream_ || ::unlink(request.c_str()) != 0) {
      return;
    }
    awaits_watchdog_ = true;
    while (watchdog_ == 0 || !is_at_rest(watchdog_)) {
      pause();
    }
  }

  // Holds all but rank 0 before an all-reduce of floats while a test requests it, as if they were still computing.
  void hold_all_reduce() const {
    hold_while("hold-all-reduce");
  }

  const int ranks;
  const int rank;

 private:
  // A scope guard for the launch of a collective. A test can slow the launch down and observe it through a
  // file.
  class Start {
   public:
    explicit Start(Communicator& of) : of_(of) {
      ++of_.starting_;
      if (!fake::is_told("slow-starts")) {
        return;
      }
      const auto started = fake::folder() + "/starts." + std::to_string(::getpid());
      write_file(started, "", 0);
      // Well below the 500 ms for which an abort waits, also on a busy machine.
      ::usleep(250'000);
      ::unlink(started.c_str());
    }

    ~Start() {
      --of_.starting_;
    }

   private:
    Communicator& of_;
  };

  // Blocks until all ranks have reached `stage`.
  void meet(const std::string& stage) const {
    write_file(path(stage, rank), "", 0);
    for (int peer = 0; peer < ranks; ++peer) {
      while (::access(path(stage, peer).c_str(), F_OK) != 0) {
        pause();
      }
    }
  }

  // Holds all but rank 0 while there is a file `request`. Each held process writes a marker file.
  void hold_while(const char* request) const {
    const auto held = fake::folder() + "/held." + std::to_string(::getpid());
    while (rank != 0 && fake::is_told(request)) {
      write_file(held, "", 0);
      pause();
    }
  }

  // Connects the ranks, unless that has been done.
  void connect(const char* when) {
    if (std::exchange(connected_, true)) {
      return;
    }
    fake::trace("connect", when);
    hold_while("hold-set-up");
    meet("connect");
  }

  std::string path(const std::string& what, int of) const {
    return prefix_ + "." + what + "." + std::to_string(of);
  }

  // Returns a free buffer of exactly this size, since sizes repeat in every step. The caller holds the lock.
  static Buffer* take(size_t size) {
    auto& all = buffers().all;
    const auto found = std::find_if(all.begin(), all.end(), [&](const Buffer& buffer) {
      return buffer.size == size && is_free(buffer);
    });
    if (found != all.end()) {
      // Move it to the back, so that the other buffers are tried first next time.
      all.splice(all.end(), all, found);
      return &all.back();
    }
    void* memory = nullptr;
    cudaEvent_t free = nullptr;
    if (cudaHostAlloc(&memory, size, cudaHostAllocDefault) != cudaSuccess ||
        cudaEventCreateWithFlags(&free, cudaEventDisableTiming) != cudaSuccess) {
      return nullptr;
    }
    all.push_back({static_cast<char*>(memory), size, free, nullptr});
    return &all.back();
  }

  // The host function that runs a collective in stream order. It must not call CUDA.
  static void perform(void* argument) {
    const std::unique_ptr<Collective> collective(static_cast<Collective*>(argument));
    fake::reach("start of " + collective->name);
    collective->communicator->exchange(*collective);
    fake::reach("end of " + collective->name);
  }

  // Waits for the data of all ranks, and returns false if any rank has aborted the collective instead.
  bool arrives(uint64_t number) const {
    const std::string aborted = prefix_ + ".aborted." + std::to_string(number);
    const auto exists = [](const std::string& file) { return ::access(file.c_str(), F_OK) == 0; };
    for (int peer = 0; peer < ranks; ++peer) {
      while (!aborted_ && !exists(aborted) && !exists(path(std::to_string(number), peer))) {
        pause();
      }
    }
    if (aborted_) {
      std::ofstream{aborted};
    }
    return !aborted_ && !exists(aborted);
  }

  // Gives a collective what the buffers between the ranks happen to hold. That is an earlier result if one is
  // remembered, and otherwise bytes that are a small finite number in every floating-point type.
  void receive_stale_data(const Collective& collective) const {
    if (const auto earlier = remembered_.find(collective.received); earlier != remembered_.end()) {
      earlier->second.copy(collective.memory, collective.received);
    } else {
      std::memset(collective.memory, 0x3c, collective.received);
    }
  }

  void exchange(const Collective& collective) {
    if (ranks > 1 && uses_p2p() && fake::is_told("p2p-hangs")) {
      while (!aborted_) {
        pause();
      }
      return;
    }
    const auto number = collective.number;
    if (!aborted_) {
      write_file(path(std::to_string(number), rank), collective.memory, collective.size);
    }
    if (!arrives(number)) {
      return receive_stale_data(collective);
    }
    std::vector<char> block(kBlock);
    for (int peer = 0; peer < ranks; ++peer) {
      const std::string from = path(std::to_string(number), peer);
      const int file = ::open(from.c_str(), O_RDONLY | O_CLOEXEC);
      for (char* to = collective.memory; const ssize_t length = ::read(file, block.data(), kBlock); to += length) {
        require(length > 0, from);
        collective.combine(peer, block.data(), length, to);
      }
      ::close(file);
    }
    if (collective.received <= kRemembered) {
      remembered_[collective.received].assign(collective.memory, collective.received);
    }
    // All ranks have begun this collective, so they have finished reading the previous one.
    if (number > 0) {
      ::unlink(path(std::to_string(number - 1), rank).c_str());
    }
  }

  const std::string prefix_;
  uint64_t next_ = 0;
  bool connected_ = false;
  // The stream of the last collective.
  std::atomic<cudaStream_t> stream_{nullptr};
  std::atomic<int> starting_{0};
  std::atomic<bool> awaits_watchdog_{false};
  // The latest small result of each size.
  std::map<size_t, std::string> remembered_;
  // The thread that has learnt of a peer that only this process has lost, or 0.
  std::atomic<pid_t> watchdog_{0};
  std::atomic<bool> aborted_{false};
};

Communicator& of(ncclComm_t handle) {
  return *reinterpret_cast<Communicator*>(handle);
}

size_t width(ncclDataType_t type) {
  switch (type) {
    case ncclInt8:
    case ncclUint8:
      return 1;
    case ncclFloat16:
    case ncclBfloat16:
      return 2;
    case ncclInt32:
    case ncclUint32:
    case ncclFloat32:
      return 4;
    default:
      return 8;
  }
}

// The upper half of a float. A sum is rounded to the nearest even one.
struct Bfloat16 {
  uint16_t bits;

  float value() const {
    return __builtin_bit_cast(float, uint32_t{bits} << 16);
  }

  Bfloat16 operator+(Bfloat16 other) const {
    const auto exact = __builtin_bit_cast(uint32_t, value() + other.value());
    return {static_cast<uint16_t>((exact + 0x7fff + (exact >> 16 & 1)) >> 16)};
  }
};

template <typename T>
void sum(int peer, const char* block, size_t size, char* output) {
  if (peer == 0) {
    fake::copy_changes(output, block, size);
  } else if (!is_zero(block, size)) {
    auto* to = reinterpret_cast<T*>(output);
    std::transform(to, to + size / sizeof(T), reinterpret_cast<const T*>(block), to, std::plus<T>());
  }
}

} // namespace

void fake::before_a_collective(cudaStream_t stream) {
  if (Communicator* const communicator = last_used) {
    communicator->meet_watchdog(stream);
  }
}

extern "C" {

ncclResult_t ncclGetVersion(int* out) {
  *out = NCCL_VERSION_CODE;
  return ncclSuccess;
}

const char* ncclGetLastError(ncclComm_t) {
  return last_nccl_error;
}

ncclResult_t ncclGetUniqueId(ncclUniqueId* out) {
  uint64_t drawn = 0;
  if (::getrandom(&drawn, sizeof drawn, 0) != sizeof drawn) {
    return ncclSystemError;
  }
  *out = {};
  std::snprintf(out->internal, sizeof out->internal, "nccl-%016llx",
                static_cast<unsigned long long>(drawn));
  return ncclSuccess;
}

ncclResult_t ncclCommInitRankConfig(
    ncclComm_t* out, int ranks, ncclUniqueId id, int rank, ncclConfig_t*) {
  if (ranks > 1 && fake::is_told("shm-is-full")) {
    return fail(
        ncclSystemError,
        "Error while creating shared memory segment /dev/shm/nccl-Q3xWlz (size 9637888), error: No space left on "
        "device (28)");
  }
  if (ranks > 1 && fake::is_told("queues-are-not-locked")) {
    return fail(ncclSystemError, "Call to ibv_create_qp failed with error Cannot allocate memory");
  }
  if (ranks > 1 && uses_cumem_host() && fake::is_told("old-driver")) {
    return fail(ncclUnhandledCudaError, "Cuda failure 217 'peer access is not supported between these two devices'");
  }
  // The rank takes its peer's handle for a file name, and the others wait for it.
  if (rank == 1 && uses_cumem_host() && fake::is_told("uneven-numa-nodes")) {
    return fail(
        ncclSystemError,
        "Error while attaching to shared memory segment /dev/shm/nccl-\xd0\x1c\x8c (size 0), error: No such file or "
        "directory (2)");
  }
  // With NVSwitch, the first communicator keeps the NVLS resources, so later ones fail unless NVLS is off.
  static std::atomic<int> communicators{0};
  const char* switches = std::getenv("NCCL_NVLS_ENABLE");
  const char* loading = std::getenv("FAKEGPU_NCCL_LOADS_FOR");
  if (communicators++ == 0 && loading != nullptr) {
    ::usleep(1000 * static_cast<useconds_t>(std::atoi(loading)));
  } else if (communicators > 1 && (switches == nullptr || std::string(switches) != "0")) {
    return ncclUnhandledCudaError;
  }
  *out = reinterpret_cast<ncclComm_t>(new Communicator(id.internal, ranks, rank));
  return ncclSuccess;
}

// The memory is never freed, so that a later use can be reported. A null handle is allowed.
ncclResult_t ncclCommAbort(ncclComm_t comm) {
  if (comm != nullptr) {
    of(comm).abort();
  }
  return ncclSuccess;
}

ncclResult_t ncclCommDestroy(ncclComm_t comm) {
  return ncclCommAbort(comm);
}

ncclResult_t ncclCommFinalize(ncclComm_t) {
  return ncclSuccess;
}

ncclResult_t ncclCommGetAsyncError(ncclComm_t comm, ncclResult_t* out) {
  of(comm).require_alive("ncclCommGetAsyncError");
  *out = of(comm).lost_peer()
      ? fail(ncclRemoteError, "socketProgress: Connection closed by remote peer localhost<45210>")
      : ncclSuccess;
  return ncclSuccess;
}

ncclResult_t ncclCommCount(ncclComm_t comm, int* out) {
  *out = of(comm).ranks;
  return ncclSuccess;
}

ncclResult_t ncclCommUserRank(ncclComm_t comm, int* out) {
  *out = of(comm).rank;
  return ncclSuccess;
}

// libtorch registers the memory pools of CUDA graphs.
ncclResult_t ncclCommRegister(ncclComm_t comm, void* buffer, size_t, void** out) {
  of(comm).require_alive("ncclCommRegister");
  *out = buffer;
  return ncclSuccess;
}

ncclResult_t ncclCommDeregister(ncclComm_t comm, void*) {
  of(comm).require_alive("ncclCommDeregister");
  return ncclSuccess;
}

ncclResult_t ncclGroupStart() {
  return ncclSuccess;
}

ncclResult_t ncclGroupEnd() {
  return ncclSuccess;
}

ncclResult_t ncclAllReduce(
    const void* input, void* output, size_t count, ncclDataType_t type, ncclRedOp_t operation,
    ncclComm_t comm, cudaStream_t stream) {
  Combine combine;
  switch (type) {
    case ncclFloat32:
      combine = sum<float>;
      break;
    case ncclFloat64:
      combine = sum<double>;
      break;
    case ncclInt64:
      combine = sum<int64_t>;
      break;
    case ncclBfloat16:
      combine = sum<Bfloat16>;
      break;
    default:
      return ncclInvalidArgument;
  }
  if (operation != ncclSum) {
    return ncclInvalidArgument;
  }
  const bool is_integer = type == ncclInt64;
  if (!is_integer) {
    if (fake::is_told("memory-is-not-locked")) {
      return fail(ncclSystemError, "Call to ibv_reg_mr failed with error Cannot allocate memory");
    }
    of(comm).hold_all_reduce();
  }
  fake::trace("reduce", type == ncclBfloat16 ? "bfloat16" : "uncompressed");
  const size_t size = count * width(type);
  const char* const name = is_integer ? "all-reduce of integers" : "all-reduce of floats";
  return of(comm).add(name, input, size, output, size, stream, std::move(combine));
}

ncclResult_t ncclBroadcast(
    const void* input, void* output, size_t count, ncclDataType_t type, int root, ncclComm_t comm,
    cudaStream_t stream) {
  const size_t size = count * width(type);
  // Only the root has an input.
  const auto copy = [](int, const char* block, size_t length, char* to) { fake::copy_changes(to, block, length); };
  return of(comm).add("broadcast", input, of(comm).rank == root ? size : 0, output, size, stream, copy);
}

ncclResult_t ncclBcast(
    void* buffer, size_t count, ncclDataType_t type, int root, ncclComm_t comm,
    cudaStream_t stream) {
  return ncclBroadcast(buffer, buffer, count, type, root, comm, stream);
}

ncclResult_t ncclAllGather(
    const void* input, void* output, size_t count, ncclDataType_t type, ncclComm_t comm,
    cudaStream_t stream) {
  const size_t size = count * width(type);
  const size_t all = size * static_cast<size_t>(of(comm).ranks);
  const auto place = [=](int peer, const char* block, size_t length, char* to) {
    std::memcpy(to + peer * size, block, length);
  };
  return of(comm).add("all-gather", input, size, output, all, stream, place);
}

} // extern "C"
