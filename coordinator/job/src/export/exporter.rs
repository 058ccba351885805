//! Runs the exporter of the Python package. It converts models before and after training, which itself runs no Python.

use std::ffi::OsStr;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use crate::exit::Failure;
use crate::exit_code::ExitCode;

/// The environment variable that names the interpreter.
const PYTHON: &str = "FINETUNE_PYTHON";

/// Returns the interpreter that the variable names, or the one whose environment holds this program, or `python3`.
fn interpreter() -> PathBuf {
    let named = std::env::var_os(PYTHON).filter(|name| !name.is_empty());
    let own = || {
        let program = std::env::current_exe().ok()?;
        let is_environment = |folder: &&Path| {
            folder.join("pyvenv.cfg").exists() || folder.join("conda-meta").exists()
        };
        let environment = program.ancestors().find(is_environment)?;
        Some(environment.join("bin/python3"))
    };
    let found = named.map(PathBuf::from).or_else(own);
    found.unwrap_or_else(|| "python3".into())
}

/// Runs a `module` of the package. `purpose` starts an error message, and `packages` are those that the command
/// needs in addition to the package's own.
pub(crate) fn run(
    module: &str,
    purpose: &str,
    packages: &str,
    arguments: &[&OsStr],
) -> Result<(), Failure> {
    pipe(module, purpose, packages, arguments, |_| Ok(())).map(drop)
}

/// Like [`run`], but has `feed` write the module's input, and returns its output.
pub(crate) fn pipe(
    module: &str,
    purpose: &str,
    packages: &str,
    arguments: &[&OsStr],
    feed: impl FnOnce(&mut dyn Write) -> io::Result<()> + Send,
) -> Result<Vec<u8>, Failure> {
    let python = interpreter();
    let missing = |cause: &str| {
        let line = format!(
            "{purpose} needs Python with finetune-rs (docs/getting-started/installation.md) and `pip install numpy safetensors {packages}`; \
             {PYTHON} selects the interpreter ({}: {cause})",
            python.display()
        );
        Failure::new(ExitCode::Environment, line)
    };
    let mut command = Command::new(&python);
    bucket::withhold_credentials(&mut command);
    command
        .args(["-m", &format!("finetune_rs.{module}")])
        .args(arguments);
    command.env("ORT_DISABLE_TELEMETRY", "1");
    command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    let output = command.spawn().and_then(|mut child| {
        let input = child.stdin.take();
        std::thread::scope(|scope| {
            // If the module stops reading, its exit says why.
            scope.spawn(|| input.map(|mut input| feed(&mut input)));
            child.wait_with_output()
        })
    });
    let output = output.map_err(|error| missing(&error.to_string()))?;
    if output.status.success() {
        return Ok(output.stdout);
    }
    let errors = String::from_utf8_lossy(&output.stderr);
    let cause = match (errors.lines().next_back(), output.status.code()) {
        (Some(last), Some(_)) => last.to_owned(),
        _ => format!("Python ended with {}", output.status),
    };
    Err(match cause.find("No module named") {
        Some(start) => missing(cause[start..].trim_end_matches(')')),
        None => Failure::new(ExitCode::Weights, format!("{purpose}: {cause}")),
    })
}
