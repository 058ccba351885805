//! Keeps freed memory in the process.

use crate::ffi;

/// Tells glibc's allocator to keep freed memory for reuse. Every training step frees and reallocates the same
/// large tensors, and glibc would otherwise return them to the kernel, which must then zero and map each page
/// again.
///
/// The setting is process-wide and makes all threads share one arena, so this does nothing once other threads
/// exist. It also does nothing with other C libraries, or if environment variables already configure glibc's
/// allocator.
pub fn keep_freed_memory() {
    let told = [
        "GLIBC_TUNABLES",
        "MALLOC_ARENA_MAX",
        "MALLOC_MMAP_MAX_",
        "MALLOC_MMAP_THRESHOLD_",
        "MALLOC_TRIM_THRESHOLD_",
    ];
    let free = told.iter().all(|name| std::env::var_os(name).is_none());
    let alone = std::fs::read_dir("/proc/self/task").is_ok_and(|threads| threads.count() == 1);
    if free && alone {
        // SAFETY: glibc changes these settings without a lock, but no other thread runs.
        unsafe { ffi::kernels_keep_freed_memory() }
    }
}
