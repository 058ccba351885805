//! The environment variables that configure libtorch, NCCL and CUDA.

use crate::error::Error;

/// Default values of environment variables.
const DEFAULTS: [(&str, &str); 4] = [
    // When a collective fails or times out, NCCL's watchdog only aborts the communicator, which unblocks the
    // GPU. By default, it terminates the process.
    ("TORCH_NCCL_ASYNC_ERROR_HANDLING", "2"),
    // NVLink SHARP (reduction in the NVSwitch) cannot be reused by the process's next group.
    ("NCCL_NVLS_ENABLE", "0"),
    // Connect the peers during set-up, on a thread that can be abandoned if one of them dies. By default, NCCL
    // connects them in the launch of the first collectives, which cannot be aborted safely.
    ("NCCL_RUNTIME_CONNECT", "0"),
    // Use FlashAttention on every GPU that supports it. On an H100, libtorch would prefer cuDNN's attention,
    // which builds an execution plan for each batch size, and which the tests' fake GPU cannot run.
    ("TORCH_CUDNN_SDPA_DEPRIORITIZED", "1"),
];

/// The environment variable that lists the GPUs visible to a process.
const VISIBLE: &str = "CUDA_VISIBLE_DEVICES";

/// Sets the environment variables that NCCL's process groups rely on, unless the user has set them.
/// `gpu` restricts the process to one GPU, given as an index among the visible GPUs or as a UUID. `interface`
/// selects NCCL's network interface.
///
/// # Errors
/// [`Error::NoSuchGpu`] if `gpu` is invalid, and [`Error::Threads`] if other threads exist, since they could
/// read the environment concurrently.
pub fn prepare(gpu: Option<&str>, interface: Option<&str>) -> Result<(), Error> {
    if let Some(gpu) = gpu {
        let visible = std::env::var(VISIBLE).ok();
        set(VISIBLE, &choose(gpu, visible.as_deref())?)?;
    }
    // Without `=`, NCCL treats the name as a prefix.
    let exact = interface.map(|name| format!("={name}"));
    let interface = exact.as_deref().map(|name| ("NCCL_SOCKET_IFNAME", name));
    for (name, value) in DEFAULTS.into_iter().chain(interface) {
        if std::env::var_os(name).is_none_or(|chosen| chosen.is_empty()) {
            set(name, value)?;
        }
    }
    Ok(())
}

/// Returns whether `CUDA_VISIBLE_DEVICES` assigns GPUs to the process, which must then not fall back to the
/// CPU.
pub fn has_gpus() -> bool {
    std::env::var(VISIBLE).is_ok_and(|visible| gpus(&visible).next().is_some())
}

/// Returns whether `CUDA_VISIBLE_DEVICES` is set and names no GPU.
pub(crate) fn hides_gpus() -> bool {
    std::env::var_os(VISIBLE).is_some() && !has_gpus()
}

/// Returns the GPUs listed in a value of [`VISIBLE`]. The list ends at the first entry that is not a GPU: -1
/// by convention, `NoDevFiles` from Slurm, or `void` from container runtimes.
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
    // SAFETY: this is the only thread, so no other thread reads the environment.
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
        // The test harness runs at least one other thread.
        assert!(matches!(
            set("A", "b"),
            Err(Error::Threads { threads: 2.. })
        ));
        assert_eq!(std::env::var_os("A"), None);
    }
}
