//! The binaries under test, their working directory, and small data sets for them.

use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use crate::Run;

/// Returns the directory of the binaries: `BINARIES` if it is set, otherwise that of the caller's build
/// profile.
pub fn folder() -> PathBuf {
    if let Some(folder) = std::env::var_os("BINARIES").filter(|folder| !folder.is_empty()) {
        return std::path::absolute(folder).expect("a path");
    }
    let program = std::env::current_exe().expect("a test has an executable");
    // A test is in build/<package>/<hash>/out below that directory.
    let is_test = program.parent().is_some_and(|path| path.ends_with("out"));
    let folder = program.ancestors().nth(if is_test { 5 } else { 1 });
    folder.expect("a directory").to_owned()
}

/// Returns the path of a binary of this workspace. Panics if it is not built.
pub fn binary(name: &str) -> PathBuf {
    let path = folder().join(name);
    assert!(
        path.exists(),
        "{} is missing: `make test` builds it",
        path.display()
    );
    path
}

/// Returns the working directory of all tests, in which they share one demo set.
pub fn scratch() -> PathBuf {
    let mut path = binary("coordinator");
    path.pop();
    path.pop();
    let path = path.join("tmp").join("integration");
    std::fs::create_dir_all(&path).expect("the target folder is writable");
    path
}

/// Returns the directory of the demo set's images, generating them with a short run if needed.
pub fn demo_set() -> PathBuf {
    let folder = scratch().join("data/demo/101_ObjectCategories");
    if !folder.exists() {
        Run::small(1, &["--epochs=1"]).wait().succeeded();
    }
    folder
}

/// Returns a temporary data set whose class `i` is a copy of `images[i]` images of the demo set's class `i`.
pub fn copied(images: &[usize]) -> tempfile::TempDir {
    let root = tempfile::tempdir().expect("a temporary folder");
    for (class, count) in sorted(&demo_set()).iter().zip(images) {
        let target = root.path().join(class.file_name().expect("a class"));
        std::fs::create_dir(&target).expect("a folder");
        for file in sorted(class).iter().take(*count) {
            let copy = target.join(file.file_name().expect("a file"));
            std::fs::copy(file, copy).expect("a copy");
        }
    }
    root
}

/// Returns a temporary data set of two classes with eight images each.
pub fn two_classes() -> tempfile::TempDir {
    copied(&[8, 8])
}

/// Returns the entries of a directory, sorted by name.
pub fn sorted(folder: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(folder).expect("a folder").flatten();
    let mut paths: Vec<_> = entries.map(|entry| entry.path()).collect();
    paths.sort();
    paths
}

/// Returns a command that starts the coordinator, without the caller's settings.
pub fn coordinator() -> Command {
    clean(Command::new(binary("coordinator")))
}

/// Returns a command that starts a worker, which joins the run at `url`.
pub fn worker(url: &str) -> Command {
    let mut command = clean(Command::new(binary("worker")));
    command.args(["--coordinator", url]);
    command
}

/// Gives a command a fixed working directory and environment, wherever the tests are started from.
pub(crate) fn clean(mut command: Command) -> Command {
    command.current_dir(scratch()).stdin(Stdio::null());
    for (variable, _) in std::env::vars().filter(|(name, _)| is_users_setting(name)) {
        command.env_remove(variable);
    }
    // Tests look for details, and for sentences that the default console would wrap.
    command.env("FINETUNE_VERBOSE", "true");
    // Tests stay offline, and do not see weights that the user has downloaded.
    command.env("FINETUNE_FETCH_WEIGHTS_URL", "offline");
    command.env("XDG_CACHE_HOME", scratch().join("cache"));
    // Tests leave no generated join token in the user's home directory.
    command.env("XDG_STATE_HOME", scratch().join("state"));
    // `make test` sets this variable only for the test processes themselves.
    command.env_remove("OMP_NUM_THREADS");
    command
}

/// Gives a command the environment and the working directory of an `original`, and no input.
pub(crate) fn inheriting(mut command: Command, original: &Command) -> Command {
    for (name, value) in original.get_envs() {
        match value {
            Some(value) => command.env(name, value),
            None => command.env_remove(name),
        };
    }
    if let Some(folder) = original.get_current_dir() {
        command.current_dir(folder);
    }
    command.stdin(Stdio::null());
    command
}

/// Whether an environment variable configures a run, malloc, downloads, or the caches of pretrained weights.
fn is_users_setting(name: &str) -> bool {
    let prefixes = ["FINETUNE_", "HF_", "HUGGINGFACE_", "TORCH_HOME", "MALLOC_"];
    prefixes.iter().any(|prefix| name.starts_with(prefix))
        || name.to_lowercase().ends_with("_proxy")
}

/// Returns the value of an environment variable, unless it is unset or empty.
pub fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

/// Returns the number in an environment variable, unless that is unset or empty.
pub fn number<T: std::str::FromStr>(name: &str) -> anyhow::Result<Option<T>> {
    let parsed = variable(name).map(|value| value.parse()).transpose();
    parsed.map_err(|_| anyhow::anyhow!("{name} is a number"))
}

/// Returns `SEED`, or else the current time.
pub fn seed() -> anyhow::Result<u64> {
    Ok(number("SEED")?.unwrap_or(std::time::UNIX_EPOCH.elapsed()?.as_secs()))
}

/// Runs `judge.py` on a run directory, with that of a fault-free `twin`.
pub fn judge(run_dir: &Path, twin: &Path, tolerance: f64) -> std::io::Result<Output> {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/judge/judge.py");
    let mut python = Command::new("python3");
    python.args(["-B", script, &format!("--tolerance={tolerance}")]);
    python.arg(run_dir).arg("--twin").arg(twin).output()
}

/// Returns the flag `--name=path`.
pub fn flag(name: &str, path: impl AsRef<Path>) -> String {
    format!("--{name}={}", path.as_ref().display())
}

/// Runs a command, checks its exit code, and returns its standard output and standard error.
#[track_caller]
pub fn printed(command: &mut Command, code: i32) -> [String; 2] {
    let output = command.output().expect("the program starts");
    assert_eq!(output.status.code(), Some(code), "{command:?}: {output:?}");
    [output.stdout, output.stderr].map(|bytes| String::from_utf8(bytes).expect("UTF-8"))
}
