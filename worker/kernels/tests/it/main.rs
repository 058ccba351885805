//! Compares this crate's operations with libtorch's own, or with their published definitions.

#![allow(
    clippy::unwrap_used,
    reason = "helpers of tests are not recognised as tests"
)]

mod convolution;
mod norm;
mod operations;
mod training;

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
