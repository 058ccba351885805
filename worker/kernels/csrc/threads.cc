// Runs Rust's kernels on libtorch's OpenMP threads. A second pool would compete with them.
#include "abi.h"

#include <omp.h>

void kernels_parallel(int32_t threads, void (*body)(const void*, int32_t), const void* context) {
#pragma omp parallel num_threads(threads)
  body(context, omp_get_thread_num());
}
