// Threads and their scratch memory. The threads are those of libtorch, which uses the same OpenMP runtime.
#pragma once

#include "vector.h"

#include <omp.h>

#include <new>

namespace conv {
namespace {

// Uninitialized floats in `parts` parts, each aligned to a cache line. It throws, so it must be created
// outside `each_task`.
class Scratch {
 public:
  explicit Scratch(int64_t floats, int64_t parts = 1)
      : part_(ceil_div(floats, 16) * 16),
        data_(static_cast<float*>(::operator new(sizeof(float) * part_ * parts, kAlignment))) {}
  Scratch(const Scratch&) = delete;
  Scratch& operator=(const Scratch&) = delete;
  ~Scratch() {
    ::operator delete(data_, kAlignment);
  }

  float* operator[](int64_t part) const {
    return data_ + part * part_;
  }

 private:
  static constexpr std::align_val_t kAlignment{64};
  int64_t part_;
  float* data_;
};

void fill_zeros(float* to, int64_t floats) {
  __builtin_memset(to, 0, sizeof(float) * floats);
}

// One of `parts` consecutive ranges of about equal length that cover 0 to `total`.
struct Range {
  int64_t begin;
  int64_t end;

  Range(int64_t total, int64_t parts, int64_t part)
      : begin(total * part / parts), end(total * (part + 1) / parts) {}
};

// Calls body(task, thread) for each task, with work stealing. A thread first takes its own range of tasks, whose
// input it probably wrote and still has in its cache, and then helps with those of slower threads. The result of
// a task must therefore not depend on the thread.
template <typename Body>
void each_task(int64_t tasks, int threads, Body body) {
  // The tasks that have been taken from each range, one counter to a cache line.
  struct alignas(64) Taken {
    int64_t count;
  };
  const Scratch memory(16, threads);
  Taken* const taken = new (memory[0]) Taken[threads]();
  const int64_t chunk = ceil_div(tasks, 16 * threads);
#pragma omp parallel num_threads(threads) if (threads > 1 && tasks > 1)
  for (int thread = omp_get_thread_num(), turn = 0; turn < threads; ++turn) {
    const int part = (thread + turn) % threads;
    const Range range(tasks, threads, part);
    int64_t* const count = &taken[part].count;
    while (range.begin + __atomic_load_n(count, __ATOMIC_RELAXED) < range.end) {
      const int64_t first = range.begin + __atomic_fetch_add(count, chunk, __ATOMIC_RELAXED);
      for (int64_t task = first; task < least(first + chunk, range.end); ++task) {
        body(task, thread);
      }
    }
  }
}

// Writes the sum of `parts` arrays of `floats` values, `stride` floats apart, adding them in their order.
void add_parts(const float* from, int64_t parts, int64_t stride, int64_t floats, float* to, int threads) {
  constexpr int64_t kChunk = 1024;
  each_task(ceil_div(floats, kChunk), threads, [=](int64_t chunk, int) {
    for (int64_t at = chunk * kChunk; at < least(floats, (chunk + 1) * kChunk); at += kLanes) {
      const Lanes lanes(floats - at);
      Floats sum{};
      for (int64_t part = 0; part < parts; ++part) {
        sum += lanes.load(from + part * stride + at);
      }
      lanes.store(to + at, sum);
    }
  });
}

// Divides `items` into blocks of at most `most`, and the panels of each block into `splits` ranges. Large
// blocks are efficient, so panels are divided only if there are fewer blocks than threads.
struct Blocking {
  int64_t blocks;
  int64_t splits;

  Blocking(int64_t items, int64_t most, int64_t panels, int threads) : blocks(ceil_div(items, most)) {
    splits = least(panels, ceil_div(threads, blocks));
    const int64_t together = ceil_div(threads, splits);
    blocks = least(items, ceil_div(blocks, together) * together);
  }
};

} // namespace
} // namespace conv
