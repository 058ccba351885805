// Keeps freed memory in the process.
#include "abi.h"

#include <cstdlib>
#ifdef __GLIBC__
#include <malloc.h>
#endif

void kernels_keep_freed_memory() {
#ifdef __GLIBC__
  mallopt(M_MMAP_MAX, 0);
  // -1 disables trimming. Any other value is a size in bytes, limited to an int.
  mallopt(M_TRIM_THRESHOLD, -1);
  // Disable fastbins, so that the remainder of an aligned block merges with its neighbours at once. Otherwise
  // a freed block would be too small for the same request.
  mallopt(M_MXFAST, 0);
  // Use a single arena: per-thread arenas return memory to the kernel regardless of the threshold.
  mallopt(M_ARENA_MAX, 1);
#endif
}
