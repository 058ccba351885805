//! Finds the GPUs of this machine without libtorch.

use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::LazyLock;

use rustix::fs::{Access, access};

/// The environment variable that lists the GPUs visible to a process.
pub const VISIBLE: &str = "CUDA_VISIBLE_DEVICES";

/// The NVIDIA driver's directory, which has one subdirectory per GPU of the machine.
const DRIVER: &str = "/proc/driver/nvidia/gpus";

/// Asks `nvidia-smi` for each GPU's UUID, compute capability and used MiB.
const QUERY: [&str; 2] = [
    "--query-gpu=uuid,compute_cap,memory.used",
    "--format=csv,noheader,nounits",
];

/// The lowest compute capability for which the pinned libtorch has kernels.
pub const MIN_CAPABILITY: (u32, u32) = if cfg!(target_arch = "aarch64") {
    (8, 0)
} else {
    (7, 5)
};

/// Returns the GPUs that this process may use, as entries for [`VISIBLE`]: those in that variable that exist
/// or, if it is unset, all that the driver reports, free ones first, except cards that are too old beside newer ones.
/// Only the first call of a process asks the driver, which can take seconds.
pub fn detect() -> Vec<String> {
    static DETECTED: LazyLock<Vec<String>> = LazyLock::new(ask_driver);
    DETECTED.clone()
}

fn ask_driver() -> Vec<String> {
    if let Ok(visible) = std::env::var(VISIBLE) {
        let names = from_visible(&visible);
        let listed = (!names.is_empty()).then(list_by_nvidia_smi).flatten();
        return match listed {
            Some(gpus) => usable(names, &gpus),
            None => names,
        };
    }
    let in_files = || count_accessible(Path::new(DRIVER), Path::new("/dev"));
    let count = list_by_nvidia_smi().map_or_else(in_files, |gpus| gpus.len());
    if count > 1
        && let Some(table) = nvidia_smi(&QUERY)
        && let Some(gpus) = preferred(&table)
    {
        return gpus;
    }
    (0..count).map(|index| index.to_string()).collect()
}

/// Returns the UUIDs of the supported GPUs in the table of [`QUERY`], those with the fewest GiB in use first. Indices would
/// not do, because CUDA numbers different cards in another order than `nvidia-smi`. Returns `None` if that changes
/// nothing, and also if no GPU is supported, so that a worker names the cause.
fn preferred(table: &str) -> Option<Vec<String>> {
    let is_old = |capability: &str| {
        let (major, minor) = capability.split_once('.')?;
        Some((major.parse().ok()?, minor.parse().ok()?) < MIN_CAPABILITY)
    };
    let rows = table.lines().filter_map(|line| {
        let (uuid, rest) = line.split_once(", ")?;
        let (capability, used_mib) = rest.split_once(", ")?;
        let used_gib = used_mib.parse().map_or(0, |mib: u64| mib >> 10);
        Some((uuid, is_old(capability) == Some(true), used_gib))
    });
    let all = Vec::from_iter(rows);
    let mut chosen = all.clone();
    chosen.retain(|(_, is_old, _)| !is_old);
    chosen.sort_by_key(|(.., used_gib)| *used_gib);
    let uuids = chosen.iter().map(|(uuid, ..)| (*uuid).to_owned());
    (!chosen.is_empty() && chosen != all).then(|| uuids.collect())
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

/// The UUIDs of a GPU and of its MIG slices.
type Uuids = Vec<String>;

/// Keeps the `names` before the first one that is none of the `gpus`, as CUDA does. Of several names for one GPU it
/// keeps the first, because NCCL refuses two ranks on a GPU, even on different MIG slices.
fn usable(names: Vec<String>, gpus: &[Uuids]) -> Vec<String> {
    let index = |name: &str| {
        if let Ok(index) = name.parse::<usize>() {
            return (index < gpus.len()).then_some(index);
        }
        // A UUID may be abbreviated, and older drivers name a slice `MIG-GPU-UUID/INSTANCE/INSTANCE`.
        let start = name.rfind("GPU-").unwrap_or(0);
        let prefix = name[start..].split('/').next()?;
        let has_prefix = |uuid: &String| uuid.starts_with(prefix);
        gpus.iter().position(|uuids| uuids.iter().any(has_prefix))
    };
    let indices = Vec::from_iter(names.iter().map_while(|name| index(name)));
    let is_first = |at: usize| {
        indices
            .get(at)
            .is_some_and(|gpu| !indices[..at].contains(gpu))
    };
    let kept = names
        .into_iter()
        .enumerate()
        .filter(|(at, _)| is_first(*at));
    kept.map(|(_, name)| name).collect()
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

/// Lists the GPUs with `nvidia-smi`, which also creates the device files if they are missing after a reboot.
fn list_by_nvidia_smi() -> Option<Vec<Uuids>> {
    nvidia_smi(&["-L"]).map(|list| parse_list(&list))
}

/// Returns the output of `nvidia-smi`, or `None` if it is missing or fails.
fn nvidia_smi(arguments: &[&str]) -> Option<String> {
    let output = Command::new("nvidia-smi")
        .args(arguments)
        .stdin(Stdio::null())
        .stderr(Stdio::null())
        .output();
    let output = output.ok().filter(|output| output.status.success())?;
    Some(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Parses the output of `nvidia-smi -L`, in which the lines of MIG slices follow that of their GPU, indented.
fn parse_list(text: &str) -> Vec<Uuids> {
    let mut gpus = Vec::new();
    for line in text.lines() {
        if line.starts_with("GPU ") {
            gpus.push(Uuids::new());
        }
        if let (Some(uuids), Some((_, uuid))) = (gpus.last_mut(), line.split_once("(UUID: ")) {
            uuids.push(uuid.trim_end().trim_end_matches(')').to_owned());
        }
    }
    gpus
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
        assert_eq!(parse_list(listed).len(), 2);
    }

    #[test]
    fn only_existing_gpus_are_used_and_each_of_them_once() {
        let gpus = parse_list(
            "GPU 0: A100 (UUID: GPU-aa11)\n  MIG 3g.20gb Device 0: (UUID: MIG-cc33)\n  \
             MIG 3g.20gb Device 1: (UUID: MIG-dd44)\nGPU 1: A100 (UUID: GPU-bb22)\n",
        );
        for (visible, expected) in [
            ("0,1,2,3", "0,1"),
            ("1,5,0", "1"),
            ("2", ""),
            ("GPU-bb,GPU-aa11,GPU-ee55", "GPU-bb,GPU-aa11"),
            ("MIG-dd44,MIG-cc33,1", "MIG-dd44,1"),
            ("MIG-GPU-aa11/1/0,MIG-GPU-aa11/2/0", "MIG-GPU-aa11/1/0"),
            ("1,GPU-bb22", "1"),
        ] {
            assert_eq!(usable(from_visible(visible), &gpus).join(","), expected);
        }
    }

    #[test]
    fn an_old_gpu_is_left_out_only_beside_a_supported_one() {
        let mixed = preferred("GPU-a, 6.1, 0\nGPU-b, 12.0, 0\nGPU-c, [N/A], [N/A]\n");
        assert_eq!(mixed.unwrap(), ["GPU-b", "GPU-c"]);
        for alike in [
            "GPU-a, 9.0, 0\nGPU-b, 8.6, 0\n",
            "GPU-a, 6.1, 0\nGPU-b, 7.0, 0\n",
            "",
        ] {
            assert_eq!(preferred(alike), None, "{alike}");
        }
    }

    #[test]
    fn free_gpus_come_first_and_a_display_does_not_count() {
        let busy = "GPU-a, 9.0, 70000\nGPU-b, 9.0, 600\nGPU-c, 9.0, 3000\nGPU-d, 9.0, 4\n";
        assert_eq!(
            preferred(busy).unwrap(),
            ["GPU-b", "GPU-d", "GPU-c", "GPU-a"]
        );
        assert_eq!(preferred("GPU-a, 9.0, 600\nGPU-b, 9.0, 4\n"), None);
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
