//! `make gpu-check` runs the checks that need a real GPU, each of which is a row of the resulting table. With
//! `DRY=1`, it runs them as far as possible on the fake GPU of `tests/fakegpu/`.
//!
//! It needs neither cargo nor Python.

#![allow(
    clippy::expect_used,
    reason = "a row fails by panicking, as the harness does"
)]

mod faults;
mod machine;
mod numerics;
mod recipe;
mod report;
mod rows;
mod runs;
mod setting;
mod speed;
mod transport;

use std::process::ExitCode;

use integration_tests::{number, variable};

use crate::report::Report;
use crate::setting::Setting;

const HELP: &str = "Checks this project on the GPUs of this machine, and prints a table in Markdown.

Variables:
  PART=N               only the rows of this part; each takes less than 10 minutes on an H100
  ROW=N,...            only these rows; all but 3, 5, 8 and part 5 may share the GPU with other rows
  DRY=1                over the fake GPU, with short runs: no row can pass
  RESULTS=DIR          where row-N.json and table.md go [default: target/gpu-check]
  BINARIES=DIR         the folder of prebuilt programs [default: that of this one]: coordinator,
                       worker, libc10d_nccl.so, the libraries of tests/fakegpu, and, in it or where cargo
                       puts them, the example `step` and the tests `parity`, `c10d-tests` and `kernel-tests`
  LD_LIBRARY_PATH=DIR  the folder `lib` of an existing torch 2.16.0, where it is not that of the build

Exit codes: 0 no row failed, 1 a row failed, 2 a variable is wrong";

/// Returns the numbers in `ROW`, unless it is unset or empty.
fn row_numbers() -> anyhow::Result<Option<Vec<u32>>> {
    let parse = |list: String| -> Result<Vec<u32>, _> { list.split(',').map(str::parse).collect() };
    let parsed = variable("ROW").map(parse).transpose();
    parsed.map_err(|_| anyhow::anyhow!("ROW is a list of numbers, such as 0,7"))
}

fn main() -> anyhow::Result<ExitCode> {
    if std::env::args().len() > 1 {
        println!("{HELP}");
        return Ok(ExitCode::SUCCESS);
    }

    let (part, numbers) = match (number::<u32>("PART"), row_numbers()) {
        (Ok(part), Ok(numbers)) => (part, numbers),
        (Err(error), _) | (_, Err(error)) => {
            eprintln!("{error}");
            return Ok(ExitCode::from(2));
        }
    };
    let setting = Setting::new();
    let chosen = |each: &&rows::Row| {
        part.is_none_or(|part| each.part == part)
            && numbers
                .as_ref()
                .is_none_or(|numbers| numbers.contains(&each.number))
    };
    let mut report = Report::new(&setting)?;
    for row in rows::ROWS.iter().filter(chosen) {
        let outcome = row.judge(&setting);
        println!("{}", outcome.line());
        report.add(&outcome)?;
    }
    println!("\n{}", report.table()?);
    Ok(ExitCode::from(u8::from(report.failed())))
}
