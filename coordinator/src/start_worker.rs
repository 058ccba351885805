//! `coordinator start-worker LAUNCHER ARGUMENT...`: chooses a libtorch, and replaces this process by the worker of a
//! package. Only that package's script `bin/worker` calls it, so the help does not list it.

use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

use common::logging::{self, Stderr, last_value};
use coordinator_job::error;
use coordinator_job::exit::Failure;
use coordinator_job::output::Output;
use coordinator_server::launcher::{LibtorchError, Package};
use processes::gpus;

pub const COMMAND: &str = "start-worker";

/// Tells the worker why it has no CUDA libraries. It reports the reason if its run asks for a GPU.
const UNUSABLE_VARIABLE: &str = "C10D_CUDA_UNUSABLE";

/// The folders of NVIDIA's wheels beside `torch` whose libraries are opened by name, which ignores libtorch's run path.
const NVIDIA_FOLDERS: [&str; 2] = ["nvidia/cudnn/lib", "nvidia/cu13/lib"];

/// What a worker's command line says about its device.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Need {
    Cpu,
    /// Inference with `--device auto`. A program waits for its answers and would not show a download.
    GpuIfReady,
    /// A GPU was requested, or the coordinator will choose the device.
    Gpu,
}

fn need(arguments: &[OsString], has_coordinator_variable: bool) -> Need {
    let has = |words: [&str; 4]| {
        arguments
            .iter()
            .any(|given| words.iter().any(|word| given == word))
    };
    let is_inference = arguments
        .first()
        .is_some_and(|first| !first.as_encoded_bytes().starts_with(b"-"));
    let joins_run = has_coordinator_variable || last_value(arguments, "--coordinator").is_some();
    match last_value(arguments, "--device") {
        _ if has(["--help", "-h", "--version", "-V"]) => Need::Cpu,
        Some(device) if device == "cuda" => Need::Gpu,
        Some(device) if device == "cpu" => Need::Cpu,
        _ if is_inference => Need::GpuIfReady,
        _ if joins_run => Need::Gpu,
        // The worker will only refuse its command line.
        _ => Need::Cpu,
    }
}

/// Starts the worker of the package of `launcher`. Returns only on failure.
pub fn run(launcher: &Path, arguments: &[OsString], output: &Output) -> Failure {
    let Some(package) = Package::of(launcher) else {
        let launcher = launcher.display();
        return error::worker(format!("{launcher} has no libtorch; install it again"));
    };
    if output.is_json() {
        // Without a log, only the notes are lost.
        let _ = logging::init(true, "info", Stderr);
    }
    let say = &mut |line: &str| output.note(line);
    let mut command = Command::new(package.program());
    let need = need(
        arguments,
        std::env::var_os("FINETUNE_COORDINATOR").is_some(),
    );
    let libtorch = match need {
        Need::GpuIfReady | Need::Gpu if gpus::detect().is_empty() => package.for_cpus(say),
        Need::Cpu => package.for_cpus(say),
        Need::GpuIfReady => package.present_for_gpus(say).unwrap_or_else(|| {
            say("device: the CPU, as the CUDA libraries are missing; `coordinator fetch cuda` downloads them");
            command.env(gpus::VISIBLE, "");
            package.bundled()
        }),
        Need::Gpu => match package.for_gpus(output.is_json(), say) {
            Ok(libtorch) => libtorch,
            Err(LibtorchError::Unusable(reason)) => {
                command.env(UNUSABLE_VARIABLE, reason);
                package.bundled()
            }
            Err(failed) => {
                let visible = gpus::VISIBLE;
                return error::worker(format!("{failed} (with an empty {visible}, a worker needs none)"));
            }
        },
    };
    // These come first, because a folder that the user has added may hold another libtorch or another cuDNN.
    let mut search_path = libtorch.clone().into_os_string();
    let site = libtorch.ancestors().nth(2).unwrap_or(&libtorch);
    let of_nvidia = NVIDIA_FOLDERS.map(|folder| site.join(folder));
    for folder in of_nvidia.into_iter().filter(|folder| folder.is_dir()) {
        search_path.extend([":".into(), folder.into_os_string()]);
    }
    if let Some(rest) = std::env::var_os("LD_LIBRARY_PATH").filter(|rest| !rest.is_empty()) {
        search_path.extend([":".into(), rest]);
    }
    let failed = command
        .args(arguments)
        .env("LD_LIBRARY_PATH", search_path)
        .exec();
    error::worker(format!(
        "cannot start {}: {failed}",
        package.program().display()
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_worker_that_may_compute_on_a_gpu_needs_its_libraries() {
        for (line, has_variable, expected) in [
            (
                "--coordinator=http://a --nproc-per-node gpu",
                false,
                Need::Gpu,
            ),
            ("", true, Need::Gpu),
            ("", false, Need::Cpu),
            ("--version", true, Need::Cpu),
            ("--coordinator http://a -h", false, Need::Cpu),
            ("predict --device cuda", false, Need::Gpu),
            ("embed --device=cpu", true, Need::Cpu),
            ("predict --device auto", false, Need::GpuIfReady),
            ("predict", true, Need::GpuIfReady),
        ] {
            let arguments: Vec<_> = line.split_whitespace().map(OsString::from).collect();
            assert_eq!(need(&arguments, has_variable), expected, "{line}");
        }
    }
}
