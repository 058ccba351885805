//! The environment of the GPU checks, and helpers that find and run programs other than the coordinator and
//! its workers.

use std::fs::File;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;

use integration_tests::fake_gpu::FakeGpu;
use integration_tests::{folder, read, variable, within};

/// The environment that the checks run in: this machine's GPUs, or the fake GPU.
#[derive(Debug)]
pub(crate) struct Setting {
    /// Whether this is a dry run on the fake GPU, in which no check can pass.
    pub(crate) dry: bool,
    /// The number of GPUs that a run can use.
    pub(crate) gpus: usize,
    pub(crate) results: PathBuf,
}

/// The missing prerequisite that keeps a check from reaching a verdict on this machine.
#[derive(Debug)]
pub(crate) struct Waits(pub(crate) String);

impl Waits {
    pub(crate) fn for_(what: impl Into<String>) -> Self {
        Self(what.into())
    }
}

impl Setting {
    pub(crate) fn new() -> Self {
        let dry = variable("DRY").is_some();
        let results = variable("RESULTS").unwrap_or_else(|| "target/gpu-check".to_owned());
        Self {
            dry,
            gpus: if dry { 8 } else { listed() },
            results: results.into(),
        }
    }

    /// Returns the fake GPU in a dry run, and the real GPUs otherwise.
    pub(crate) fn gpu(&self) -> Result<FakeGpu, Waits> {
        if self.dry {
            return FakeGpu::new().ok_or_else(no_fake);
        }
        Ok(FakeGpu::real())
    }

    /// Like [`Self::gpu`], for a check that needs two GPUs.
    pub(crate) fn two_gpus(&self) -> Result<FakeGpu, Waits> {
        if self.gpus < 2 {
            return Err(Waits::for_("two GPUs"));
        }
        self.gpu()
    }

    /// Returns a real or fake GPU that several ranks can share and that a check can break.
    pub(crate) fn shared(&self) -> Result<FakeGpu, Waits> {
        let made = if self.dry {
            FakeGpu::with_nccl_of_a_real_one()
        } else {
            FakeGpu::real_with_fake_nccl()
        };
        made.ok_or_else(no_fake)
    }

    /// Like [`Self::shared`], but a real GPU keeps the real NCCL.
    pub(crate) fn shared_as_hosts(&self) -> Result<FakeGpu, Waits> {
        let made = if self.dry {
            FakeGpu::with_hosts_of_a_real_one()
        } else {
            FakeGpu::real_as_several_hosts()
        };
        made.ok_or_else(no_fake)
    }

    /// Returns `real` on a real GPU, and `dry` in a dry run.
    pub(crate) fn pick<T>(&self, real: T, dry: T) -> T {
        if self.dry { dry } else { real }
    }
}

fn no_fake() -> Waits {
    Waits::for_("the headers of CUDA and NCCL, for the libraries of tests/fakegpu")
}

/// Returns the number of GPUs on this machine. In a container, the driver's directory also lists the host's others.
fn listed() -> usize {
    let Ok(listed) = Command::new("nvidia-smi").arg("-L").output() else {
        return std::fs::read_dir("/proc/driver/nvidia/gpus").map_or(0, Iterator::count);
    };
    let text = String::from_utf8_lossy(&listed.stdout);
    text.lines().filter(|line| line.starts_with("GPU ")).count()
}

/// The timeout for a program other than a training run.
const LIMIT: Duration = Duration::from_secs(500);

/// Returns the path of the example program `step`.
pub(crate) fn step() -> Result<PathBuf, Waits> {
    let candidates = ["step", "examples/step"].map(|name| folder().join(name));
    let found = candidates.into_iter().find(|path| path.is_file());
    found.ok_or_else(|| Waits::for_("the example `step` (`make gpu-check` builds it)"))
}

/// Returns the test binary that contains `test`: the `packaged` one, or else cargo's newest build of `stem`.
pub(crate) fn tests(packaged: &str, stem: &str, test: &str) -> Result<PathBuf, Waits> {
    let entries = |folder: PathBuf| {
        let found = std::fs::read_dir(folder).into_iter().flatten().flatten();
        found.map(|entry| entry.path())
    };
    // Cargo writes into build/<package>/<hash>/out.
    let mut built: Vec<PathBuf> = entries(folder().join("build"))
        .flat_map(entries)
        .flat_map(|unit| entries(unit.join("out")))
        .filter(|path| {
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            let hash = name
                .strip_prefix(stem)
                .and_then(|rest| rest.strip_prefix('-'));
            hash.is_some_and(|hash| hash.bytes().all(|byte| byte.is_ascii_hexdigit()))
        })
        .collect();
    built.sort_by_key(|path| path.metadata().and_then(|file| file.modified()).ok());
    built.push(folder().join(packaged));
    let has_test = |path: &PathBuf| {
        let listed = Command::new(path).arg("--list").output();
        listed.is_ok_and(|listed| String::from_utf8_lossy(&listed.stdout).contains(test))
    };
    let found = built.into_iter().rev().find(has_test);
    found.ok_or_else(|| {
        Waits::for_(format!(
            "the tests `{packaged}` (`make gpu-check` builds them)"
        ))
    })
}

/// Runs a program, and returns whether it exited with 0 and all of its output. Panics on a timeout.
pub(crate) fn output(command: &mut Command) -> (bool, String) {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let path = folder.path().join("output");
    let file = File::create(&path).expect("a file");
    command
        .stdin(Stdio::null())
        .stdout(file.try_clone().expect("a second handle"))
        .stderr(file);
    let mut child = command.spawn().expect("the program starts");
    let exited = within(LIMIT, || child.try_wait().expect("a child").is_some());
    if !exited {
        // Killing fails only if the child has exited in the meantime.
        let _ = child.kill();
    }
    let status = child.wait().expect("a child of this process");
    let text = read(path);
    assert!(exited, "no end of {command:?} within {LIMIT:?}:\n{text}");
    (status.success(), text)
}

/// Returns the [`output`] of several programs, which run side by side.
pub(crate) fn outputs<const N: usize>(commands: [Command; N]) -> [(bool, String); N] {
    std::thread::scope(|scope| {
        let threads = commands.map(|mut command| scope.spawn(move || output(&mut command)));
        threads.map(|thread| {
            thread
                .join()
                .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        })
    })
}

/// Whether a program can be started.
pub(crate) fn exists(program: &str) -> bool {
    Command::new(program).arg("--version").output().is_ok()
}
