// Declarations shared by the source files of the fake GPU.
#pragma once

#include <cuda_runtime_api.h>

#include <functional>
#include <string>

namespace fake {

// Work runs synchronously when it is enqueued. The exceptions are host functions (the collectives) and copies
// queued behind them, which run while the host continues.

// Enqueues `work` to run once the stream's earlier work is done. Later work on the stream waits for it.
void follow(cudaStream_t stream, std::function<void()> work);

// Whether the stream has no pending work.
bool is_idle(cudaStream_t stream);

// Blocks until the stream, or every stream of the device, has no pending work.
void wait(cudaStream_t stream);
void wait_for_device();

// Tells NCCL that `stream` is made to wait for another. For the stream of its collectives, libtorch does that after it
// has checked the communicator and before it calls NCCL. During that call, the watchdog cannot poll.
void before_a_collective(cudaStream_t stream);

// Returns the sticky error of an injected fault, which lasts until the process exits.
cudaError_t fault();

// Makes device memory run out from now on.
void starve();

// Returns the path of the library of kernels.cc if the GPU computes, and otherwise null.
const char* kernels();

// Whether a CUDA graph is being captured, so that calls are recorded instead of executed.
bool is_recording();

// Makes `stream` part of the capture, if there is one.
void fork(cudaStream_t stream);

// Adds a node to the CUDA graph that is being captured. Each launch of the graph runs its `work`.
void record(std::function<void()> work = [] {});

// Returns the directory in which ranks exchange data and tests request faults.
std::string folder();

// Whether a test has created a file of this name in `folder()`.
bool is_told(const std::string& name);

// Holds the calling thread if a test has chosen this call as an injection point, until the test releases it or the
// process aborts a communicator.
void reach(const std::string& call);

// Returns the path of the file that lists the calls up to the injection point of this process, one on each line.
std::string injection_point();

// Appends a device call to the process's trace file, if tracing is enabled. Each call can be an injection point.
void trace(const char* what, const char* name = "");

// A scope guard that suppresses tracing on its thread.
struct Untraced {
  Untraced();
  ~Untraced();
};

// Copies only the blocks that differ. Most of the data are zeros, and a page that is never written takes no memory.
void copy_changes(void* to, const void* from, size_t size);

} // namespace fake
