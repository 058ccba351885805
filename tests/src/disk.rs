//! A small file system for one run, which a test can fill up or make read-only.
//!
//! It is a tmpfs in a mount namespace, which a sleeping process keeps alive. Processes of the
//! run enter the namespace; the test sees the files through `/proc/PID/root`.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;

use crate::programs::{binary, clean};
use crate::{TIMEOUT, alive, printed, skip, within};

/// A mounted file system; dropping it unmounts it.
#[derive(Debug)]
pub struct Disk {
    holder: Child,
    at: tempfile::TempDir,
}

impl Disk {
    /// Mounts a file system of `size` MiB. Reports a skip and returns `None` if mounting is not possible.
    pub fn of_mebibytes(size: u32) -> Option<Arc<Self>> {
        let at = tempfile::tempdir().expect("a temporary folder");
        let script = format!(
            "mount -t tmpfs -o size={size}m tmpfs \"$0\" && touch \"$0\"/mounted && exec sleep 3600"
        );
        let holder = Command::new("unshare")
            .args(["--mount", "sh", "-c", &script])
            .arg(at.path())
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .inspect_err(|error| skip(format!("unshare cannot be started: {error}")))
            .ok()?;
        let disk = Self { holder, at };
        let mounted = disk.outside().join("mounted");
        within(TIMEOUT, || mounted.exists() || !alive(disk.holder.id()));
        if !mounted.exists() {
            skip("a mount namespace needs root");
            return None;
        }
        Some(Arc::new(disk))
    }

    /// Returns the mount point as seen inside the mount namespace.
    pub fn inside(&self) -> &Path {
        self.at.path()
    }

    /// Returns the mount point as seen from outside the mount namespace.
    pub fn outside(&self) -> PathBuf {
        let path = self.at.path().strip_prefix("/").expect("an absolute path");
        PathBuf::from(format!("/proc/{}/root", self.holder.id())).join(path)
    }

    /// Returns a command that starts the coordinator inside the mount namespace.
    pub(crate) fn coordinator(&self) -> Command {
        let mut command = clean(self.enter());
        command.arg(binary("coordinator"));
        command
    }

    /// Fills the file system to the last byte, and returns the path of the filler file.
    pub fn fill(&self) -> PathBuf {
        let path = self.outside().join("filler");
        let mut file = std::fs::File::create(&path).expect("a file");
        for piece in [1 << 20, 1 << 12, 1] {
            while std::io::Write::write_all(&mut file, &vec![0; piece]).is_ok() {}
        }
        path
    }

    /// Remounts the file system read-only. No file may be open for writing.
    pub fn make_read_only(&self) {
        let remount = ["mount", "-o", "remount,ro"];
        printed(self.enter().args(remount).arg(self.inside()), 0);
    }

    fn enter(&self) -> Command {
        let mut command = Command::new("nsenter");
        command.args(["--mount", "--target", &self.holder.id().to_string(), "--"]);
        // `clean` overrides this working directory for the coordinator.
        command.current_dir("/");
        command
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        // Both calls fail only if the process has already exited.
        let _ = self.holder.kill();
        let _ = self.holder.wait();
    }
}
