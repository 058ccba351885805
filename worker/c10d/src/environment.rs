//! What libtorch and CUDA take from the environment of the process.

use crate::error::Error;

/// Most of these say what the watchdog of a process group does, so that a broken group ends and its
/// process goes on. By default it ends the process.
const DEFAULTS: [(&str, &str); 9] = [
    // When a collective fails or is too slow, the watchdog aborts the communicator: the device
    // stops waiting, and nothing else happens.
    ("TORCH_NCCL_ASYNC_ERROR_HANDLING", "2"),
    // No report on the collectives of all ranks, for which a failed group waits a minute.
    ("TORCH_NCCL_DUMP_ON_TIMEOUT", "0"),
    ("TORCH_NCCL_WAIT_TIMEOUT_DUMP_MILSEC", "0"),
    ("TORCH_FR_BUFFER_SIZE", "0"),
    // A GPU that has failed ends the watchdog, not the process, which has yet to say why.
    ("TORCH_NCCL_RETHROW_CUDA_ERRORS", "0"),
    // A second watchdog ends the process if the first one hangs. Without that it still runs, and a
    // group that ends may have to wait until it wakes up: by default after eight minutes.
    ("TORCH_NCCL_ENABLE_MONITORING", "0"),
    ("TORCH_NCCL_HEARTBEAT_TIMEOUT_SEC", "30"),
    // Switches that reduce cannot be taken over by the next group of a process.
    ("NCCL_NVLS_ENABLE", "0"),
    // FlashAttention on every GPU that has it. On an H100, libtorch would prefer cuDNN's attention, which builds an
    // execution plan for each batch size, and which the fake GPU of the tests cannot run.
    ("TORCH_CUDNN_SDPA_DEPRIORITIZED", "1"),
];

/// The GPUs that CUDA shows to a process.
const VISIBLE: &str = "CUDA_VISIBLE_DEVICES";

/// Sets the variables that this crate's groups rely on, where the user has not; names to NCCL the
/// network interface that it is to use, if there is one; and shows the process one GPU alone, if it
/// is to use that: an index among those that it sees, or a UUID.
///
/// # Errors
/// [`Error::NoSuchGpu`], and [`Error::Threads`]: another thread may read the environment at the
/// same time.
pub fn prepare(gpu: Option<&str>, interface: Option<&str>) -> Result<(), Error> {
    if let Some(gpu) = gpu {
        let visible = std::env::var(VISIBLE).ok();
        set(VISIBLE, &choose(gpu, visible.as_deref())?)?;
    }
    // Without `=`, NCCL takes any interface whose name begins so.
    let exact = interface.map(|name| format!("={name}"));
    let interface = exact.as_deref().map(|name| ("NCCL_SOCKET_IFNAME", name));
    for (name, value) in DEFAULTS.into_iter().chain(interface) {
        if std::env::var_os(name).is_none_or(|chosen| chosen.is_empty()) {
            set(name, value)?;
        }
    }
    Ok(())
}

/// Whether the process was given GPUs, and must not train without one.
pub fn has_gpus() -> bool {
    std::env::var(VISIBLE).is_ok_and(|visible| gpus(&visible).next().is_some())
}

/// The GPUs in a list of [`VISIBLE`], which ends at the first name of none: -1 by custom,
/// `NoDevFiles` from Slurm, `void` from container runtimes.
fn gpus(visible: &str) -> impl Iterator<Item = &str> {
    let is_gpu = |name: &&str| is_uuid(name) || name.parse::<u32>().is_ok();
    visible.split(',').map(str::trim).take_while(is_gpu)
}

fn is_uuid(name: &str) -> bool {
    name.starts_with("GPU-") || name.starts_with("MIG-")
}

fn choose(gpu: &str, visible: Option<&str>) -> Result<String, Error> {
    let no_such_gpu = || Error::NoSuchGpu {
        gpu: gpu.to_owned(),
        visible: visible.map(str::to_owned),
    };
    if is_uuid(gpu) {
        return Ok(gpu.to_owned());
    }
    let index: usize = gpu.parse().map_err(|_| no_such_gpu())?;
    let Some(list) = visible else {
        return Ok(index.to_string());
    };
    let chosen = gpus(list).nth(index).map(str::to_owned);
    chosen.ok_or_else(no_such_gpu)
}

fn set(name: &str, value: &str) -> Result<(), Error> {
    let threads = std::fs::read_dir("/proc/self/task").map_or(0, Iterator::count);
    if threads != 1 {
        return Err(Error::Threads { threads });
    }
    // SAFETY: this is the only thread, so no other reads the environment.
    unsafe { std::env::set_var(name, value) };
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gpu_is_one_of_those_that_the_process_sees() {
        let chosen = |gpu, visible| choose(gpu, visible).ok();
        assert_eq!(chosen("1", None).as_deref(), Some("1"));
        assert_eq!(chosen("1", Some("4, GPU-b")).as_deref(), Some("GPU-b"));
        assert_eq!(chosen("GPU-a", Some("4")).as_deref(), Some("GPU-a"));
        for (gpu, visible) in [
            ("2", Some("4,5")),
            ("0", Some("")),
            ("0", Some("NoDevFiles")),
            ("1", Some("-1,0")),
            ("-1", None),
            ("a", None),
        ] {
            assert_eq!(chosen(gpu, visible), None, "{gpu} of {visible:?}");
        }
    }

    #[test]
    fn the_environment_of_other_threads_is_left_alone() {
        // The harness of the tests has a thread beside this one.
        assert!(matches!(
            set("A", "b"),
            Err(Error::Threads { threads: 2.. })
        ));
        assert_eq!(std::env::var_os("A"), None);
    }
}
