//! Detects the CPUs that this process may use.

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt;

use protocol::Processors;
use rustix::thread::{CpuSet, sched_getaffinity};

/// Returns this process's CPU affinity, cgroup quota and `OMP_NUM_THREADS` limit. The coordinator uses them
/// to divide a machine's CPUs among its workers.
pub(crate) fn of_this_process() -> Processors {
    // This is the smaller of the affinity mask's size and the cgroup quota.
    let allowed = std::thread::available_parallelism().map_or(1, usize::from) as u32;
    let mut ids = affinity();
    if ids.is_empty() {
        ids.extend(0..allowed);
    }
    let limited = (allowed as usize) < ids.len();
    let chosen = std::env::var("OMP_NUM_THREADS").ok();
    Processors {
        machine: machine(),
        threads: threads(allowed, chosen.as_deref()),
        cgroup: if limited { cgroup() } else { String::new() },
        quota: allowed,
        ids,
    }
}

/// Identifies the machine by the kernel's boot ID, which all its containers share whatever their host names.
fn machine() -> String {
    let boot_id = std::fs::read_to_string("/proc/sys/kernel/random/boot_id");
    let boot_id = boot_id.map(|text| text.trim().to_owned());
    boot_id.unwrap_or_else(|_| {
        let system = rustix::system::uname();
        system.nodename().to_string_lossy().into_owned()
    })
}

/// Returns the CPUs in this process's affinity mask, or none if the machine has more CPUs than a `CpuSet`
/// holds.
fn affinity() -> BTreeSet<u32> {
    let Ok(set) = sched_getaffinity(None) else {
        return BTreeSet::new();
    };
    let all = 0..CpuSet::MAX_CPU;
    all.filter(|id| set.is_set(*id))
        .map(|id| id as u32)
        .collect()
}

/// Identifies this process's cgroup by its namespace and path. The path alone is `/` in every container.
fn cgroup() -> String {
    let namespace = std::fs::metadata("/proc/self/ns/cgroup").map_or(0, |found| found.ino());
    let path = std::fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    let path = path.lines().last().unwrap_or_default();
    format!("{namespace} {path}")
}

/// Limits the `allowed` threads to `OMP_NUM_THREADS`. If that is a list, its first entry, the outermost
/// level, applies.
fn threads(allowed: u32, chosen: Option<&str>) -> u32 {
    let chosen = chosen.and_then(|list| list.split(',').next()?.trim().parse().ok());
    allowed.min(chosen.filter(|threads| *threads > 0).unwrap_or(allowed))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_user_may_choose_fewer_threads() {
        assert_eq!(threads(8, None), 8);
        assert_eq!(threads(8, Some("2")), 2);
        assert_eq!(threads(8, Some("3,1")), 3);
        assert_eq!(threads(2, Some("16")), 2);
        assert_eq!(threads(2, Some("0")), 2);
        assert_eq!(threads(2, Some("many")), 2);
    }

    #[test]
    fn the_kernel_names_machine_and_processors() {
        let found = of_this_process();
        assert_eq!(found.machine.len(), 36, "{}", found.machine);
        assert!(!found.ids.is_empty());
        assert!((1..=found.ids.len() as u32).contains(&found.threads));
        let limited = (found.quota as usize) < found.ids.len();
        assert_eq!(found.cgroup.is_empty(), !limited, "{found:?}");
    }
}
