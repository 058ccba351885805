//! Detects where this process is in the network, and what decides how NCCL connects it to the other ranks of its machine.

use std::os::unix::fs::MetadataExt;
use std::path::Path;

use protocol::{Locality, NcclFeature};
use rustix::fs::{Access, access};

use crate::trainer::setup::AdvertisedAddress;

pub(crate) fn of_this_process(address: &AdvertisedAddress) -> Locality {
    let variable = |name| std::env::var(name).unwrap_or_default();
    let is_off = |feature: NcclFeature| {
        let (name, value) = feature.off();
        variable(name) == value
    };
    Locality {
        address: match address.is_beside_coordinator {
            true => String::new(),
            false => address.ip.to_string(),
        },
        host_id: variable("NCCL_HOSTID"),
        shm_device: std::fs::metadata("/dev/shm").map_or(0, |found| found.dev()),
        p2p_disabled: is_off(NcclFeature::P2p),
        cumem_host_disabled: is_off(NcclFeature::CumemHost),
        shm_disabled: variable("NCCL_SHM_DISABLE") == "1",
        accessible_gpus: accessible_gpus(Path::new("/dev")),
    }
}

/// Counts the GPUs' device files that this process may open. A container has only the files of its own GPUs,
/// and Slurm's cgroups deny access to the others. `CUDA_VISIBLE_DEVICES` does not count, as NCCL can use P2P
/// with the GPUs that it hides.
fn accessible_gpus(devices: &Path) -> u32 {
    let files = std::fs::read_dir(devices).into_iter().flatten().flatten();
    let gpus = files.filter(|file| {
        let name = file.file_name();
        let minor = name.to_str().and_then(|name| name.strip_prefix("nvidia"));
        minor.is_some_and(|minor| minor.parse::<u32>().is_ok())
            && access(file.path(), Access::READ_OK | Access::WRITE_OK).is_ok()
    });
    gpus.count() as u32
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_device_files_of_gpus_are_counted() {
        let devices = tempfile::tempdir().unwrap();
        for name in ["nvidia0", "nvidia12", "nvidiactl", "nvidia-uvm", "tty1"] {
            std::fs::write(devices.path().join(name), "").unwrap();
        }
        std::os::unix::fs::symlink("absent", devices.path().join("nvidia1")).unwrap();
        assert_eq!(accessible_gpus(devices.path()), 2);
    }
}
