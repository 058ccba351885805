//! Describes what a bug report needs to say about the machine.

use std::fs;

use coordinator_core::words::count;
use coordinator_job::inference::latency::processor;
use coordinator_server::launcher::driver::{self, Gpu};
use fetch::cuda::PINS;

/// The beginnings of the variables that change which libraries a worker loads, or how they behave.
const VARIABLES: [&str; 9] = [
    "C10D_",
    "CUDA_VISIBLE",
    "CUDA_DEVICE",
    "GLOO_",
    "LD_",
    "LIBTORCH",
    "NCCL_",
    "PYTORCH_",
    "TORCH_NCCL_",
];

/// Returns names with their values. `visible` has the GPUs that a run would use.
pub(super) fn describe(visible: &[String]) -> Vec<(&'static str, String)> {
    let system = rustix::system::uname();
    let [kernel, architecture] =
        [system.release(), system.machine()].map(|text| text.to_string_lossy());
    let distribution = field("/etc/os-release", "PRETTY_NAME", '=');
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let mut facts = vec![
        ("finetune", env!("CARGO_PKG_VERSION").to_owned()),
        ("libtorch", PINS.build.clone()),
        (
            "system",
            format!("{distribution}, Linux {kernel}, {architecture}"),
        ),
        (
            "processor",
            format!("{}, {}", processor(), count(cores, "core")),
        ),
        ("shared memory", shared_memory()),
    ];
    match driver::gpus() {
        Ok(gpus) => {
            facts.extend(gpus.first().map(|gpu| ("driver", gpu.driver.clone())));
            facts.extend(gpus.iter().map(|gpu| ("GPU", describe_gpu(gpu))));
        }
        Err(reason) => facts.push(("driver", format!("none ({reason})"))),
    }
    let visible = Some(visible.join(", ")).filter(|list| !list.is_empty());
    facts.push(("visible GPUs", visible.unwrap_or_else(|| "none".to_owned())));
    let all =
        std::env::vars_os().map(|(name, value)| format!("{}={}", name.display(), value.display()));
    let mut variables: Vec<_> = all
        .filter(|set| VARIABLES.iter().any(|start| set.starts_with(start)))
        .collect();
    variables.sort();
    facts.extend(variables.into_iter().map(|set| ("variable", set)));
    facts
}

fn describe_gpu(gpu: &Gpu) -> String {
    let capability = gpu
        .capability
        .map(|(major, minor)| format!(", compute capability {major}.{minor}"));
    format!(
        "{}, {}{}",
        gpu.name,
        gpu.memory,
        capability.unwrap_or_default()
    )
}

/// NCCL passes data between the GPUs of a machine through `/dev/shm`, which a container often limits to 64 MiB.
fn shared_memory() -> String {
    match rustix::fs::statvfs("/dev/shm") {
        Ok(memory) => format!(
            "{} MiB free in /dev/shm",
            (memory.f_bavail * memory.f_frsize) >> 20
        ),
        Err(error) => format!("/dev/shm: {error}"),
    }
}

/// Returns the value of `key` in a file with one key and value on each line.
fn field(path: &str, key: &str, separator: char) -> String {
    let text = fs::read_to_string(path).unwrap_or_default();
    let mut pairs = text.lines().filter_map(|line| line.split_once(separator));
    let value = pairs
        .find(|(name, _)| name.trim() == key)
        .map(|(_, value)| value);
    value
        .unwrap_or("unknown")
        .trim()
        .trim_matches('"')
        .to_owned()
}
