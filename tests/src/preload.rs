//! Injects faults through a C library from this directory that is preloaded into a run's processes. The
//! library reads a number from a file that the test writes.

use std::ffi::{OsStr, OsString};
use std::path::PathBuf;
use std::process::Command;

use crate::skip;

const VARIABLE: &str = "LD_PRELOAD";

/// A compiled fault injection library, and the control file that it reads.
#[derive(Debug)]
pub struct Preload {
    folder: tempfile::TempDir,
    /// The environment variable that names the control file.
    variable: &'static str,
}

impl Preload {
    /// Returns a library that shifts the wall clock, but not the monotonic clock, by the set number of
    /// seconds. Like the other constructors, it reports a skip and returns `None` without a C compiler.
    pub fn clock() -> Option<Self> {
        Self::compile("clock_step.c", "CLOCK_STEP_FILE")
    }

    /// Returns a library that simulates a slow disk by delaying each `fsync` by the set number of
    /// milliseconds. A smaller number also shortens the delays in progress.
    pub fn slow_disk() -> Option<Self> {
        Self::compile("slow_sync.c", "SYNC_DELAY_FILE")
    }

    /// Returns a library that hangs one thread as it opens an image, in the first process with this local
    /// rank.
    pub fn hang_of(local_rank: u32) -> Option<Self> {
        let preload = Self::compile("hang.c", "HANG_FILE")?;
        preload.set(i64::from(local_rank) + 1);
        Some(preload)
    }

    /// Compiles `source`, which reads the control file that `variable` names. The number starts at 0.
    fn compile(source: &str, variable: &'static str) -> Option<Self> {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let source = PathBuf::from_iter([env!("CARGO_MANIFEST_DIR"), "src", source]);
        let preload = Self { folder, variable };
        let status = Command::new("cc")
            .args(["-shared", "-fPIC", "-O1", "-o"])
            .args([preload.library(), source])
            .arg("-ldl")
            .status()
            .inspect_err(|error| skip(format!("cc cannot be started: {error}")))
            .ok()?;
        assert!(status.success(), "cc compiles the library");
        preload.set(0);
        Some(preload)
    }

    /// Writes the number that the library reads from now on.
    pub fn set(&self, number: i64) {
        // Replace the file atomically, so that no reader sees it empty.
        let new = self.folder.path().join("new");
        std::fs::write(&new, number.to_string()).expect("a file");
        std::fs::rename(new, self.file()).expect("a new name");
    }

    /// Makes a command's processes preload this library, in addition to any others.
    pub fn prepare(&self, command: &mut Command) {
        let set = command.get_envs().find(|(name, _)| *name == VARIABLE);
        let mut libraries = match set {
            Some((_, Some(others))) => OsString::from_iter([others, OsStr::new(":")]),
            _ => OsString::new(),
        };
        libraries.push(self.library());
        command
            .env(VARIABLE, libraries)
            .env(self.variable, self.file());
    }

    fn library(&self) -> PathBuf {
        self.folder.path().join("preloaded.so")
    }

    fn file(&self) -> PathBuf {
        self.folder.path().join("number")
    }
}
