//! Counts the GPUs of this machine without libtorch, and assigns one to each worker.

use std::path::Path;
use std::process::{Command, Stdio};

use coordinator_config::Device;
use rustix::fs::{Access, access};

use super::LaunchError;
use super::error::{are_visible, need};

/// The NVIDIA driver's directory, which has one subdirectory per GPU of the machine.
const DRIVER: &str = "/proc/driver/nvidia/gpus";

/// The GPUs that this process may use, as `CUDA_VISIBLE_DEVICES` entries.
#[derive(Debug)]
struct Gpus(Vec<String>);

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Placement {
    Cpu,
    /// Each worker has its own GPU. The list is indexed by local rank.
    Cuda(Vec<String>),
}

impl Gpus {
    /// Returns the GPUs in `CUDA_VISIBLE_DEVICES` or, if it is unset, those that the driver reports.
    fn detect() -> Self {
        if let Ok(visible) = std::env::var("CUDA_VISIBLE_DEVICES") {
            return Self::from_visible(&visible);
        }
        let in_files = || count_accessible(Path::new(DRIVER), Path::new("/dev"));
        let count = count_by_nvidia_smi().unwrap_or_else(in_files);
        Self((0..count).map(|index| index.to_string()).collect())
    }

    /// Parses `CUDA_VISIBLE_DEVICES`, a list of indices or UUIDs. As in CUDA, the list ends at the first
    /// invalid entry, such as the conventional -1, Slurm's `NoDevFiles`, or `void` from container runtimes.
    fn from_visible(list: &str) -> Self {
        let is_gpu = |name: &&str| {
            name.starts_with("GPU-") || name.starts_with("MIG-") || name.parse::<u32>().is_ok()
        };
        let names = list.split(',').map(str::trim).take_while(is_gpu);
        Self(names.map(str::to_owned).collect())
    }

    fn place(
        &self,
        device: Device,
        workers: usize,
    ) -> Result<(Placement, Option<String>), LaunchError> {
        let gpus = self.0.len();
        match device {
            Device::Cuda | Device::Auto if gpus >= workers => {
                Ok((Placement::Cuda(self.0[..workers].to_vec()), None))
            }
            Device::Cuda => Err(LaunchError::TooFewGpus { workers, gpus }),
            Device::Cpu | Device::Auto => {
                let note = (gpus > 0).then(|| {
                    format!(
                        "device: the CPU, as {} and {} visible; --workers {gpus} uses GPUs",
                        need(workers),
                        are_visible(gpus)
                    )
                });
                Ok((Placement::Cpu, note))
            }
        }
    }
}

impl Placement {
    /// Chooses the devices of `workers` local workers, and returns them with an optional note for the user.
    /// `auto` falls back to the CPU unless every worker can have a GPU, because collectives need all ranks on
    /// one device type. Without local workers no GPU is needed, and the result is the CPU.
    pub fn choose(device: Device, workers: usize) -> Result<(Self, Option<String>), LaunchError> {
        match device {
            // Skip GPU detection where possible, because it can take seconds.
            _ if workers == 0 => Ok((Self::Cpu, None)),
            Device::Cpu => Ok((Self::Cpu, None)),
            Device::Cuda | Device::Auto => Gpus::detect().place(device, workers),
        }
    }

    /// Returns the device type as a value of `--device`.
    pub fn device(&self) -> &'static str {
        match self {
            Self::Cpu => "cpu",
            Self::Cuda(_) => "cuda",
        }
    }

    /// Returns `CUDA_VISIBLE_DEVICES` for the worker with `local_rank`. An empty value hides all GPUs.
    pub fn visible_to(&self, local_rank: u32) -> &str {
        match self {
            Self::Cpu => "",
            Self::Cuda(names) => names.get(local_rank as usize).map_or("", String::as_str),
        }
    }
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
        let names = |list: &str| Gpus::from_visible(list).0;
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

    #[test]
    fn each_worker_gets_a_gpu_or_none_does() {
        let two = Gpus::from_visible("5,7");
        let (placement, note) = two.place(Device::Auto, 2).unwrap();
        assert_eq!(
            (placement.visible_to(0), placement.visible_to(1), note),
            ("5", "7", None)
        );
        let (placement, note) = two.place(Device::Auto, 3).unwrap();
        assert_eq!(placement, Placement::Cpu);
        assert!(note.unwrap().contains("3 GPUs and 2 are visible"));
        let none = Gpus::from_visible("");
        assert_eq!(none.place(Device::Auto, 1).unwrap(), (Placement::Cpu, None));
        for (device, workers) in [(Device::Cpu, 1), (Device::Cuda, 0)] {
            let chosen = Placement::choose(device, workers).unwrap();
            assert_eq!(chosen, (Placement::Cpu, None));
        }
        let refused = |gpus: &Gpus, workers| gpus.place(Device::Cuda, workers).unwrap_err();
        assert_eq!(
            refused(&two, 3).to_string(),
            "3 workers need 3 GPUs but 2 are visible; use fewer --workers, or --device cpu"
        );
        assert_eq!(
            refused(&none, 1).to_string(),
            "1 worker needs 1 GPU but none is visible; use --device cpu"
        );
    }
}
