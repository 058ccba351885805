//! Finds the GPUs of this machine without libtorch.

use std::path::Path;
use std::process::{Command, Stdio};

use rustix::fs::{Access, access};

/// The environment variable that lists the GPUs visible to a process.
pub const VISIBLE: &str = "CUDA_VISIBLE_DEVICES";

/// The NVIDIA driver's directory, which has one subdirectory per GPU of the machine.
const DRIVER: &str = "/proc/driver/nvidia/gpus";

/// Returns the GPUs that this process may use, as entries for [`VISIBLE`]: those in that variable or, if it
/// is unset, those that the driver reports.
pub fn detect() -> Vec<String> {
    if let Ok(visible) = std::env::var(VISIBLE) {
        return from_visible(&visible);
    }
    let in_files = || count_accessible(Path::new(DRIVER), Path::new("/dev"));
    let count = count_by_nvidia_smi().unwrap_or_else(in_files);
    (0..count).map(|index| index.to_string()).collect()
}

/// Parses [`VISIBLE`], a list of indices or UUIDs. As in CUDA, the list ends at the first invalid entry, such
/// as the conventional -1, Slurm's `NoDevFiles`, or `void` from container runtimes.
fn from_visible(list: &str) -> Vec<String> {
    let is_gpu = |name: &&str| {
        name.starts_with("GPU-") || name.starts_with("MIG-") || name.parse::<u32>().is_ok()
    };
    let names = list.split(',').map(str::trim).take_while(is_gpu);
    names.map(str::to_owned).collect()
}

/// Counts the GPUs in the driver's directory that have an accessible device file. In a container, that
/// directory lists all of the host's GPUs, but `/dev` has only the container's own.
fn count_accessible(driver: &Path, devices: &Path) -> usize {
    let gpus = std::fs::read_dir(driver).into_iter().flatten().flatten();
    let accessible = gpus.filter(|gpu| {
        let text = std::fs::read_to_string(gpu.path().join("information")).unwrap_or_default();
        let minor = text
            .lines()
            .find_map(|line| line.strip_prefix("Device Minor:"));
        minor.is_some_and(|minor| {
            let device = devices.join(format!("nvidia{}", minor.trim()));
            access(device, Access::READ_OK | Access::WRITE_OK).is_ok()
        })
    });
    accessible.count()
}

/// Counts the GPUs with `nvidia-smi`, which also creates the device files if they are missing after a reboot.
fn count_by_nvidia_smi() -> Option<usize> {
    let listed = Command::new("nvidia-smi")
        .arg("-L")
        .stdin(Stdio::null())
        .stderr(Stdio::null())
        .output();
    let listed = listed.ok().filter(|output| output.status.success())?;
    Some(count_listed(&String::from_utf8_lossy(&listed.stdout)))
}

/// Counts the lines of `nvidia-smi -L` that start with `GPU `. The lines of MIG slices are indented.
fn count_listed(text: &str) -> usize {
    text.lines().filter(|line| line.starts_with("GPU ")).count()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gpus_are_named_as_cuda_does() {
        let names = from_visible;
        assert_eq!(names("2, GPU-abc,MIG-def"), ["2", "GPU-abc", "MIG-def"]);
        assert_eq!(names("0,-1,1"), ["0"]);
        for none in ["", "-1", "NoDevFiles", "none", "void"] {
            assert!(names(none).is_empty(), "{none}");
        }
        let listed = "GPU 0: H100 (UUID: GPU-1)\n  MIG 1g\nGPU 1: H100\n";
        assert_eq!(count_listed(listed), 2);
    }

    #[test]
    fn a_container_has_the_gpus_whose_device_files_it_has() {
        let root = tempfile::tempdir().unwrap();
        let (driver, devices) = (root.path().join("gpus"), root.path().join("dev"));
        assert_eq!(count_accessible(&driver, &devices), 0);
        std::fs::create_dir(&devices).unwrap();
        for minor in 0..8 {
            let gpu = driver.join(format!("0000:{minor}1:00.0"));
            std::fs::create_dir_all(&gpu).unwrap();
            let text = format!("Model: \t\t NVIDIA H100\nDevice Minor: \t {minor}\n");
            std::fs::write(gpu.join("information"), text).unwrap();
        }
        assert_eq!(count_accessible(&driver, &devices), 0);
        std::fs::write(devices.join("nvidia5"), "").unwrap();
        std::fs::write(devices.join("nvidiactl"), "").unwrap();
        assert_eq!(count_accessible(&driver, &devices), 1);
    }
}
