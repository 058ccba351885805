//! The coordinator's local workers: their program, libtorch, devices, command line and log files. The crate `processes`
//! starts, watches and stops them, and the core decides when.
//!
//! A worker's standard input is a pipe that the coordinator keeps open for as long as it runs. End of file
//! tells the worker that the coordinator has exited.

pub mod driver;
mod error;
mod gpus;
mod package;
mod process;

use std::fs::Metadata;
use std::net::{IpAddr, SocketAddr};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

pub use error::LaunchError;
pub use gpus::Placement;
pub use package::{LibtorchError, Package, prepare_libtorch};
pub use process::{LaunchSpec, WorkerExit};

pub type Launcher = processes::Launcher<LaunchSpec>;
pub type LauncherEvent = processes::EventOf<LaunchSpec>;

/// Returns the path of the worker executable: `asked` if given, or else `worker` next to the current
/// executable.
pub fn worker_program(asked: Option<&Path>) -> Result<PathBuf, LaunchError> {
    let beside = || std::env::current_exe().unwrap_or_default();
    let path = asked.map_or_else(|| beside().with_file_name("worker"), Path::to_owned);
    let is_program = |found: Metadata| found.is_file() && found.permissions().mode() & 0o111 != 0;
    if std::fs::metadata(&path).is_ok_and(is_program) {
        Ok(path)
    } else {
        Err(LaunchError::NoBinary { path })
    }
}

/// Returns the IP address that local workers should advertise to their peers, unless `listening` is a
/// loopback or wildcard address. A worker connected through a Unix socket cannot infer that address from its
/// connection.
pub fn advertised(listening: SocketAddr) -> Option<IpAddr> {
    let ip = listening.ip().to_canonical();
    (!ip.is_unspecified() && !ip.is_loopback()).then_some(ip)
}

#[cfg(test)]
mod tests;
