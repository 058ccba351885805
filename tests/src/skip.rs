//! Reports the tests that this machine cannot run.

use std::fmt::Display;
use std::fs::File;
use std::io::Write;

use crate::variable;

/// Reports that the current test, or a part of it, is skipped for `reason`. Panics in CI, where every test has
/// to run.
///
/// Test runners hide the output of a test that passes, so the line also goes to the file that `SKIPPED_TESTS`
/// names, which `make test` prints at its end.
pub fn skip(reason: impl Display) {
    let thread = std::thread::current();
    let line = format!("SKIPPED: {}: {reason}\n", thread.name().unwrap_or("a test"));
    assert!(variable("CI").is_none(), "CI allows no skip. {line}");
    eprint!("{line}");
    if let Some(path) = variable("SKIPPED_TESTS") {
        let file = File::options().create(true).append(true).open(path);
        let written = file.and_then(|mut file| file.write_all(line.as_bytes()));
        written.expect("SKIPPED_TESTS names a writable file");
    }
}
