//! GPU checks of the machine and of numerical correctness: the driver, shared memory and NCCL, the c10d and
//! model parity tests on the GPU, and out-of-bounds memory accesses.

use std::process::Command;

use crate::report::Seen;
use crate::setting::{Setting, Waits, exists, output, step, tests};

/// The oldest driver version that supports CUDA 13.
const DRIVER: u32 = 580;
const NCCL: &str = "2.32.3";

pub(crate) fn check(setting: &Setting, seen: &mut Seen) -> Result<(), Waits> {
    let memory = rustix::fs::statvfs("/dev/shm").expect("shared memory");
    let gib = (memory.f_blocks * memory.f_frsize) as f64 / f64::from(1 << 30);
    seen.figure("/dev/shm, GiB", gib);
    if setting.dry {
        let mut command = c10d_tests()?;
        command.args([
            "--exact",
            "nccl::every_machine_says_whether_it_has_gpus_or_why_not",
        ]);
        let gpu = setting.gpu()?;
        gpu.prepare(&mut command, "0");
        let (good, text) = output(&mut command);
        assert!(good, "the tests do not find the GPU: {text}");
        return Ok(());
    }
    if !exists("nvidia-smi") {
        return Err(Waits::for_("nvidia-smi"));
    }
    let query = [
        "--query-gpu=name,driver_version,memory.total",
        "--format=csv,noheader",
    ];
    let (good, text) = output(Command::new("nvidia-smi").args(query));
    let first = text.lines().next().unwrap_or_default();
    assert!(good, "nvidia-smi says: {first}");
    seen.add("GPU, driver, memory", first);
    seen.add("GPUs", text.lines().count());
    let driver = first
        .split(", ")
        .nth(1)
        .and_then(|version| version.split('.').next());
    let driver: u32 = driver.and_then(|major| major.parse().ok()).unwrap_or(0);
    assert!(driver >= DRIVER, "driver {driver} is older than {DRIVER}");

    let mut command = c10d_tests()?;
    command
        .args(["--ignored", "--nocapture", "nccl::"])
        .env("NCCL_DEBUG", "VERSION");
    let (_, text) = output(&mut command);
    let version = text.split("NCCL version ").nth(1);
    let version = version.and_then(|rest| rest.split(['+', ' ', '\n']).next());
    let version = version.unwrap_or("that does not say its version");
    seen.add("NCCL", version);
    assert_eq!(version, NCCL, "the version of NCCL");
    Ok(())
}

pub(crate) fn c10d_tests() -> Result<Command, Waits> {
    tests("c10d-tests", "it", "nccl::one_rank_trains").map(Command::new)
}

/// Runs a test binary and returns its count of passed tests as text. Panics with the names of any that fail.
fn pass(command: &mut Command) -> String {
    let (good, text) = output(command);
    let failed: Vec<&str> = text
        .lines()
        .filter(|line| line.ends_with("FAILED"))
        .collect();
    assert!(good, "{}\n{text}", failed.join("; "));
    let result = text.lines().find(|line| line.starts_with("test result"));
    let passed = result.and_then(|line| line.split(". ").nth(1));
    passed
        .and_then(|rest| rest.split(';').next())
        .unwrap_or("no result")
        .to_owned()
}

pub(crate) fn c10d(setting: &Setting, seen: &mut Seen) -> Result<(), Waits> {
    let mut command = c10d_tests()?;
    let gpu = setting.gpu()?;
    gpu.prepare(&mut command, "0");
    // A dry run selects one test: the others run on the CPU or need a GPU that really computes.
    let chosen = setting.pick("--include-ignored", "nccl::every_machine");
    seen.add("tests", pass(command.arg(chosen)));
    Ok(())
}

pub(crate) fn parity(setting: &Setting, seen: &mut Seen) -> Result<(), Waits> {
    let gpu = setting.gpu()?;
    for (name, tf32, tolerance) in [("without TF32", false, "1e-4"), ("with TF32", true, "5e-3")] {
        let mut command =
            Command::new(tests("parity", "parity", "the_state_dict_is_torchvisions")?);
        gpu.prepare(&mut command, "0");
        command.env("DEVICE", "cuda").env("TOLERANCE", tolerance);
        if !tf32 {
            command.env("NVIDIA_TF32_OVERRIDE", "0");
        }
        if setting.dry {
            seen.add("tests", pass(command.arg("the_state_dict")));
            break;
        }
        seen.add(name, pass(&mut command));
    }
    Ok(())
}

pub(crate) fn memcheck(setting: &Setting, seen: &mut Seen) -> Result<(), Waits> {
    const SANITIZER: &str = "compute-sanitizer";
    let arguments = ["4", "64", "2", "2", "cuda"];
    if setting.dry {
        let mut command = Command::new(step()?);
        let gpu = setting.gpu()?;
        gpu.prepare(&mut command, "0");
        let (good, text) = output(command.args(arguments));
        assert!(good, "the steps fail: {text}");
        return Err(Waits::for_("a GPU and compute-sanitizer"));
    }
    if !exists(SANITIZER) {
        return Err(Waits::for_(SANITIZER));
    }
    let mut command = Command::new(SANITIZER);
    command
        .args(["--tool", "memcheck", "--error-exitcode", "9"])
        .arg(step()?)
        .args(arguments);
    let (good, text) = output(&mut command);
    let summary = text.lines().find(|line| line.contains("ERROR SUMMARY"));
    let summary = summary.map_or("no summary", |line| line.trim_start_matches(['=', ' ']));
    seen.add("it says", summary);
    assert!(good && summary.ends_with(" 0 errors"), "{summary}\n{text}");
    Ok(())
}
