//! Exiting and restarting the worker process.

use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

/// Exits the process immediately, without running destructors. libtorch's threads, and threads stuck in a
/// collective, cannot be stopped first and may still use what the destructors would free.
pub fn exit(code: i32) -> ! {
    // SAFETY: `_exit` takes only an integer and does not return.
    unsafe { _exit(code) }
}

/// The environment variables and open file descriptors that the process started with.
#[derive(Debug)]
pub struct StartupState {
    environment: Vec<(OsString, OsString)>,
    descriptors: Vec<i32>,
}

impl StartupState {
    /// Captures the current state. Call this before changing the environment or opening a file.
    #[must_use]
    pub fn now() -> Self {
        let mut descriptors = descriptors();
        // Drop the descriptor that was used to list the directory, which is closed by now.
        descriptors
            .retain(|descriptor| Path::new(DESCRIPTORS).join(descriptor.to_string()).exists());
        Self {
            environment: std::env::vars_os().collect(),
            descriptors,
        }
    }

    /// Sets an environment variable for the [restarted](Self::restart) program.
    #[must_use]
    pub fn with_variable(mut self, name: &str, value: &str) -> Self {
        // Of two entries with one name, the later one counts.
        self.environment.push((name.into(), value.into()));
        self
    }

    /// Re-executes the program in the same process, with its original arguments and environment, and closes
    /// every descriptor opened since the start. This is the only way to reinitialise libtorch and CUDA.
    /// Returns only on failure.
    #[must_use]
    pub fn restart(self) -> std::io::Error {
        for opened in descriptors() {
            if !self.descriptors.contains(&opened) {
                // SAFETY: `fcntl` takes only integers, and nothing is closed before the `exec`.
                unsafe { fcntl(opened, F_SETFD, FD_CLOEXEC) };
            }
        }
        let mut arguments = std::env::args_os();
        let name = arguments.next().unwrap_or_default();
        Command::new("/proc/self/exe")
            .arg0(name)
            .args(arguments)
            .env_clear()
            .envs(self.environment)
            .exec()
    }
}

/// The directory that lists the process's open file descriptors.
const DESCRIPTORS: &str = "/proc/self/fd";

fn descriptors() -> Vec<i32> {
    let open = std::fs::read_dir(DESCRIPTORS).into_iter().flatten();
    let number = |name: OsString| name.to_str()?.parse().ok();
    open.filter_map(|entry| number(entry.ok()?.file_name()))
        .collect()
}

// From `asm-generic/fcntl.h`.
const F_SETFD: i32 = 2;
const FD_CLOEXEC: i32 = 1;

unsafe extern "C" {
    fn _exit(code: i32) -> !;
    fn fcntl(descriptor: i32, command: i32, ...) -> i32;
}
