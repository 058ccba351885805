//! Keeps freed memory in the process.

use crate::ffi;

/// Tells glibc's allocator to keep freed memory for reuse. Every training step frees and reallocates the same
/// large tensors, and glibc would otherwise return them to the kernel, which must then zero and map each page
/// again.
///
/// The setting is process-wide and makes all threads share one arena, so this does nothing once other threads
/// exist. It also does nothing with other C libraries, or if environment variables already set one of the same
/// parameters.
pub fn keep_freed_memory() {
    let variables = [
        "MALLOC_ARENA_MAX",
        "MALLOC_MMAP_MAX_",
        "MALLOC_MMAP_THRESHOLD_",
        "MALLOC_TRIM_THRESHOLD_",
    ];
    let is_configured = variables
        .iter()
        .any(|name| std::env::var_os(name).is_some())
        || std::env::var("GLIBC_TUNABLES").is_ok_and(|tunables| conflicts(&tunables));
    let alone = std::fs::read_dir("/proc/self/task").is_ok_and(|threads| threads.count() == 1);
    if !is_configured && alone {
        // SAFETY: glibc changes these settings without a lock, but no other thread runs.
        unsafe { ffi::kernels_keep_freed_memory() }
    }
}

/// Whether a value of `GLIBC_TUNABLES` sets a parameter that [`keep_freed_memory`] would override.
fn conflicts(tunables: &str) -> bool {
    let parameters = ["arena_", "mmap_", "mxfast", "trim_threshold"];
    (parameters.iter()).any(|name| tunables.contains(&format!("glibc.malloc.{name}")))
}

#[cfg(test)]
mod tests {
    use super::conflicts;

    #[test]
    fn only_tunables_of_the_same_parameters_conflict() {
        assert!(conflicts("glibc.malloc.hugetlb=1:glibc.malloc.arena_max=2"));
        assert!(conflicts("glibc.malloc.mmap_threshold=65536"));
        assert!(!conflicts(
            "glibc.rtld.optional_static_tls=2048:glibc.malloc.hugetlb=1"
        ));
    }
}
