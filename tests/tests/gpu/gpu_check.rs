//! Runs `make gpu-check` on the fake GPU, so that it still works when a real one is available.

use std::path::Path;
use std::process::Command;

use integration_tests::fake_gpu::FakeGpu;
use integration_tests::{binary, printed, read, sorted};
use serde_json::Value;

/// Runs `gpu-check` as a dry run, with one more environment variable.
fn run(results: &Path, variable: &str, value: &str) {
    let mut command = Command::new(binary("gpu-check"));
    command
        .env_remove("PART")
        .env_remove("ROW")
        .env(variable, value)
        .env("DRY", "1")
        .env("RESULTS", results);
    printed(&mut command, 0);
}

/// Checks that every row of a part gets as far as the fake GPU allows, and appears in the table. `expected` is sorted.
fn part(number: u32, expected: &[u64]) {
    rows("PART", &number.to_string(), expected);
}

/// Does the same for the rows that a `variable` selects.
fn rows(variable: &str, value: &str, expected: &[u64]) {
    if FakeGpu::new().is_none() {
        return;
    }
    let results = tempfile::tempdir().expect("a temporary folder");
    let results = results.path();
    run(results, variable, value);

    let files = sorted(results)
        .into_iter()
        .filter(|file| !file.ends_with("table.md"));
    let rows =
        Vec::from_iter(files.map(|file| serde_json::from_str::<Value>(&read(file)).expect("JSON")));
    let mut numbers: Vec<u64> = rows.iter().flat_map(|row| row["row"].as_u64()).collect();
    numbers.sort_unstable();
    assert_eq!(numbers, expected);
    for row in &rows {
        assert_eq!(row["dry"], true, "{row:#}");
        let says = row["says"].as_str().unwrap_or_default();
        assert_eq!(row["verdict"], "waits", "{row:#}");
        assert!(says.starts_with("waits for a GPU"), "{row:#}");
    }

    // There are no checks 98 and 99, so this call only writes table.md from the results above.
    run(results, "ROW", "98,99");
    let table = std::fs::read_to_string(results.join("table.md")).expect("the table");
    let lines: Vec<&str> = table.lines().collect();
    assert_eq!(lines.len(), 2 + rows.len(), "{table}");
    for line in lines {
        let cells = Vec::from_iter(line.split('|'));
        assert!(matches!(cells[..], ["", _, _, _, _, _, ""]), "{line}");
    }
}

#[test]
fn training_and_its_faults() {
    part(2, &[5, 6]);
}

/// The row runs the tests of the crate `cuda-kernels`.
#[test]
fn the_fused_kernels_equal_their_references() {
    rows("ROW", "23", &[23]);
}

mod slow {
    use super::*;

    #[test]
    fn the_machine_and_its_numbers() {
        part(1, &[0, 1, 2, 3, 11, 23]);
    }

    #[test]
    fn two_ranks_on_one_gpu() {
        part(3, &[4, 7, 15, 16, 17, 18, 19, 20, 22]);
    }

    #[test]
    fn errors_and_repeatability() {
        part(4, &[8, 9, 24]);
    }

    #[test]
    fn two_gpus() {
        part(5, &[12, 13, 14, 21]);
    }
}
