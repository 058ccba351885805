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
    /// The major CUDA version of the driver's library, which is asked only if the driver is too old. NVIDIA's package
    /// `cuda-compat` replaces that library by a newer one.
    pub cuda: Option<u32>,
}

/// Returns all GPUs of the machine, or the reason why `nvidia-smi` does not list them.
pub fn gpus() -> Result<Vec<Gpu>, String> {
    const FIELDS: &str = "--query-gpu=name,driver_version,memory.total";
    let query = |fields: &str| ask(&[fields, "--format=csv,noheader"]);
    let table = query(&format!("{FIELDS},compute_cap")).or_else(|_| query(FIELDS))?;
    let mut gpus = parse(&table);
    if gpus.iter().any(|gpu| has_old_driver(gpu, &PINS)) {
        let cuda = ask(&[]).ok().and_then(|summary| cuda_in(&summary));
        gpus.iter_mut().for_each(|gpu| gpu.cuda = cuda);
    }
    Ok(gpus)
}

fn ask(arguments: &[&str]) -> Result<String, String> {
    let mut command = Command::new("nvidia-smi");
    let output = command.args(arguments).stdin(Stdio::null()).output();
    let output = output.map_err(|error| format!("nvidia-smi cannot be started: {error}"))?;
    let said = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    match output.status.success() {
        true => Ok(said),
        false => Err(format!(
            "nvidia-smi says: {}",
            said.lines().next().unwrap_or_default()
        )),
    }
}

/// Returns the major CUDA version in the summary of `nvidia-smi`. NVML gets it from `cuDriverGetVersion`.
fn cuda_in(summary: &str) -> Option<u32> {
    major(summary.split_once("CUDA Version:")?.1)
}

fn major(version: &str) -> Option<u32> {
    version.trim_start().split('.').next()?.parse().ok()
}

fn has_old_driver(gpu: &Gpu, pins: &Pins) -> bool {
    major(&gpu.driver).is_some_and(|major| major < pins.driver)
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
            cuda: None,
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
    // The build `cu132` is for CUDA 13.2.
    let cuda = build.split_once("+cu")?.1.parse::<u32>().ok()? / 10;
    let (driver, needed) = (&best.driver, pins.driver);
    (has_old_driver(best, pins) && best.cuda < Some(cuda)).then(|| {
        format!(
            "the NVIDIA driver is {driver}, and libtorch {build} needs {needed} or newer, or on a data-centre GPU the \
             libraries of NVIDIA's package cuda-compat-{cuda}-0 first in LD_LIBRARY_PATH"
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_launchers_leave_out_the_gpus_that_the_pins_rule_out() {
        assert_eq!(processes::gpus::MIN_CAPABILITY, PINS.capability);
    }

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
        let mut old = parse("Tesla T4, 535.1, 15360 MiB, 7.5");
        let newer = Pins {
            build: "9.0+cu132".to_owned(),
            wheels: Vec::new(),
            ..pins
        };
        for (version, is_refused) in [("12.2", true), ("N/A", true), ("13.0", false)] {
            old[0].cuda = cuda_in(&format!(
                "| Driver Version: 535.1   CUDA Version: {version} |"
            ));
            assert_eq!(too_old(&old, &newer).is_some(), is_refused, "{version}");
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
