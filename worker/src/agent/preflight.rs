//! Checks this machine before training starts. The checks only warn: a missing requirement becomes an error
//! where it is needed.

use std::path::Path;

use rustix::process::{Resource, getrlimit};

/// The size of `/dev/shm` that NCCL needs for buffers between the ranks of one machine. Docker's default of
/// 64 MiB is too small.
const SHM_NEEDED: u64 = 512 << 20;
/// The limit on locked memory below which NCCL is likely to fail in registering its buffers with InfiniBand. Containers
/// often have 64 KiB or 8 MiB.
const LOCKED_MEMORY_NEEDED: u64 = 1 << 30;
/// The clock skew, in seconds, above which certificate validation and log order may suffer.
const CLOCK_TOLERANCE: f64 = 5.0;

/// Inspects this machine and returns its warnings. `device` is `auto`, `cpu` or `cuda`, and `clock_ahead` is the
/// number of seconds by which the clock is ahead of the coordinator's.
pub(super) fn check(device: &str, clock_ahead: f64) -> Vec<String> {
    let shared_memory = rustix::fs::statvfs("/dev/shm")
        .ok()
        .map(|found| found.f_blocks.saturating_mul(found.f_frsize));
    let there = Path::new("/dev/nvidiactl").exists();
    let gpu = device == "cuda" || device == "auto" && there;
    let mut lines = warnings(gpu, shared_memory, clock_ahead);
    let is_disabled = std::env::var_os("NCCL_IB_DISABLE").is_some_and(|value| value == "1");
    if gpu && !is_disabled && Path::new("/dev/infiniband").exists() {
        lines.extend(locked_memory_warning(getrlimit(Resource::Memlock).current));
    }
    lines
}

/// Returns a warning if InfiniBand needs more locked memory than this `limit` in bytes, where `None` is unlimited.
fn locked_memory_warning(limit: Option<u64>) -> Option<String> {
    let bytes = limit.filter(|bytes| *bytes < LOCKED_MEMORY_NEEDED)?;
    Some(format!(
        "locked memory is limited to {} KiB, too little for NCCL over InfiniBand: use `ulimit -l unlimited`, \
         --ulimit memlock=-1 (Docker) or LimitMEMLOCK=infinity in containerd's service (Kubernetes), or set \
         NCCL_IB_DISABLE=1 to use sockets",
        bytes >> 10
    ))
}

/// Returns one warning for each problem, with a suggested fix.
fn warnings(gpu: bool, shared_memory: Option<u64>, clock_ahead: f64) -> Vec<String> {
    let mut lines = Vec::new();
    if let Some(bytes) = shared_memory
        && gpu
        && bytes < SHM_NEEDED
    {
        lines.push(format!(
            "/dev/shm has {} MiB, too little for NCCL between GPUs of one machine: use \
             --shm-size=1g (Docker), or mount an emptyDir with medium Memory (Kubernetes)",
            bytes >> 20
        ));
    }
    if clock_ahead.abs() > CLOCK_TOLERANCE {
        let seconds = clock_ahead.abs();
        let side = if clock_ahead > 0.0 {
            "ahead of"
        } else {
            "behind"
        };
        lines.push(format!(
            "the clock is {seconds:.0} s {side} the coordinator's: certificates may seem \
             invalid, and logs out of order; synchronize it with NTP"
        ));
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn infiniband_needs_locked_memory() {
        let warning = locked_memory_warning(Some(8 << 20)).unwrap();
        assert!(warning.contains("8192 KiB") && warning.contains("NCCL_IB_DISABLE=1"));
        assert_eq!(locked_memory_warning(Some(64 << 30)), None);
        assert_eq!(locked_memory_warning(None), None);
    }

    #[test]
    fn each_fault_has_a_line_of_its_own() {
        assert_eq!(warnings(true, Some(1 << 30), 0.2), [""; 0]);
        assert_eq!(warnings(false, Some(1), 0.2), [""; 0], "a CPU needs none");
        for (shared_memory, clock_ahead, words) in [
            (64 << 20, 0.2, "/dev/shm has 64 MiB"),
            (1 << 30, -37.4, "37 s behind the coordinator's"),
        ] {
            let lines = warnings(true, Some(shared_memory), clock_ahead);
            assert!(lines.len() == 1 && lines[0].contains(words), "{lines:?}");
        }
    }
}
