//! Asks `nvidia-smi` for the driver and the GPUs, and compares them with what the pinned libtorch needs. This works
//! before any CUDA library is installed.

use std::path::Path;
use std::process::{Command, Stdio};

use fetch::cuda::{PINS, Pins};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Gpu {
    pub name: String,
    /// The driver's version, such as `580.65.06`.
    pub driver: String,
    /// The total memory with its unit.
    pub memory: String,
    /// The compute capability, which old drivers do not report.
    pub capability: Option<(u32, u32)>,
}

/// Returns all GPUs of the machine, or the reason why `nvidia-smi` does not list them.
pub fn gpus() -> Result<Vec<Gpu>, String> {
    const FIELDS: &str = "--query-gpu=name,driver_version,memory.total";
    let query = |fields: &str| {
        let mut command = Command::new("nvidia-smi");
        command.args([fields, "--format=csv,noheader"]);
        let output = command.stdin(Stdio::null()).output();
        let output = output.map_err(|error| format!("nvidia-smi cannot be started: {error}"))?;
        let said = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        match output.status.success() {
            true => Ok(parse(&said)),
            false => Err(format!(
                "nvidia-smi says: {}",
                said.lines().next().unwrap_or_default()
            )),
        }
    };
    query(&format!("{FIELDS},compute_cap")).or_else(|_| query(FIELDS))
}

fn parse(table: &str) -> Vec<Gpu> {
    let capability = |field: &str| {
        let (major, minor) = field.split_once('.')?;
        Some((major.parse().ok()?, minor.parse().ok()?))
    };
    let gpu = |line: &str| {
        let mut fields = line.split(',').map(str::trim);
        Some(Gpu {
            name: fields.next()?.to_owned(),
            driver: fields.next()?.to_owned(),
            memory: fields.next()?.to_owned(),
            capability: fields.next().and_then(capability),
        })
    };
    table.lines().filter_map(gpu).collect()
}

/// Returns why the pinned libtorch can use no GPU of this machine, if that is known.
pub fn obstacle() -> Option<String> {
    match gpus() {
        Ok(gpus) => too_old(&gpus, &PINS),
        // A container may have the driver without its tools.
        Err(_) if Path::new("/dev/nvidiactl").exists() => None,
        Err(reason) => Some(format!("no NVIDIA driver answers ({reason})")),
    }
}

/// One sufficient GPU is enough, because CUDA may number the GPUs differently. A worker checks its own.
pub fn too_old(gpus: &[Gpu], pins: &Pins) -> Option<String> {
    let (best, build) = (gpus.iter().max_by_key(|gpu| gpu.capability)?, &pins.build);
    // The GPU comes first, because a newer driver would not help it.
    if let Some((major, minor)) = best.capability.filter(|found| *found < pins.capability) {
        let (name, (needed_major, needed_minor)) = (&best.name, pins.capability);
        return Some(format!(
            "{name} has compute capability {major}.{minor}, and libtorch {build} needs \
             {needed_major}.{needed_minor} or newer"
        ));
    }
    let major: u32 = best.driver.split('.').next()?.parse().ok()?;
    let (driver, needed) = (&best.driver, pins.driver);
    (major < needed).then(|| {
        format!("the NVIDIA driver is {driver}, and libtorch {build} needs {needed} or newer")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_old_driver_or_gpu_is_named() {
        let pins = Pins {
            build: "9.0+cu1".to_owned(),
            driver: 580,
            capability: (7, 5),
            unpacked: 0,
            wheels: Vec::new(),
        };
        let judge = |table| too_old(&parse(table), &pins);
        for sufficient in [
            "Tesla T4, 580.65.06, 15360 MiB, 7.5",
            "Quadro P400, 590.1, 2048 MiB, 6.1\nNVIDIA B200, 590.1, 183359 MiB, 10.0",
            "Graphics Device, [N/A], [N/A], [N/A]",
            "",
        ] {
            assert_eq!(judge(sufficient), None, "{sufficient}");
        }
        for (table, words) in [
            ("Tesla T4, 550.54.15, 15360 MiB, 7.5", "is 550.54.15, and"),
            ("Tesla T4, 470.1, 15360 MiB", "needs 580 or newer"),
            (
                "Tesla V100, 550.1, 16384 MiB, 7.0",
                "Tesla V100 has compute capability 7.0, and libtorch 9.0+cu1 needs 7.5",
            ),
        ] {
            assert!(judge(table).unwrap().contains(words), "{table}");
        }
    }
}
