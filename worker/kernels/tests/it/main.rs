//! Compares this crate's operations with libtorch's own, or with their published definitions.

#![allow(
    clippy::unwrap_used,
    reason = "helpers of tests are not recognised as tests"
)]

// Only BatchNorm has portable kernels.
#[cfg(target_arch = "x86_64")]
mod convolution;
mod norm;
mod operations;
#[cfg(target_arch = "x86_64")]
mod training;

use tch::{Device, Kind, Tensor};

/// Callers use libtorch where no kernel suits, as on aarch64.
#[test]
fn suitable_inputs_also_need_a_suitable_processor() {
    let x = Tensor::zeros([1, 64, 7, 7], (Kind::Float, Device::Cpu));
    let suits = [
        kernels::training::suits(&x),
        tch::no_grad(|| kernels::fused::suits(&x)),
    ];
    let has_kernels = kernels::instruction_set() != "baseline";
    assert_eq!(suits, [has_kernels; 2]);
    if has_kernels {
        rerun("default", &["suitable_inputs"], 1);
    }
}

/// Runs `count` tests in a process whose instruction set is at most `limit`. Returns its output once all have passed.
fn rerun(limit: &str, args: &[&str], count: usize) -> String {
    let mut tests = std::process::Command::new(std::env::current_exe().unwrap());
    tests.args(args).env("ATEN_CPU_CAPABILITY", limit);
    let output = tests.output().unwrap();
    let report = String::from_utf8_lossy(&output.stdout).into_owned();
    let passed = report.contains(&format!("{count} passed; 0 failed"));
    assert!(output.status.success() && passed, "{limit}: {report}");
    report
}
