//! The Unix socket in the run directory, through which launched workers connect. Every coordinator of a run
//! uses the same path, so workers that outlive one coordinator can reconnect to the next.

use std::io;
use std::os::unix::fs::PermissionsExt;

use common::socket::url_of;
use rundir::Directory;
use tokio::net::UnixListener;

use crate::net::bind::BindError;

pub const WORKER_SOCKET: &str = "workers.sock";

/// The file of the Unix socket on which the coordinator listens. It is removed on drop.
#[derive(Debug)]
pub struct WorkerSocket {
    run_dir: Directory,
    url: String,
}

impl WorkerSocket {
    /// Binds the Unix socket in `run_dir` with mode 0600. The caller must hold the directory's lock, so an
    /// existing socket file is stale and is replaced. Must be called within a tokio runtime.
    pub fn bind(run_dir: &Directory) -> Result<(Self, UnixListener), BindError> {
        let named = run_dir.name().join(WORKER_SOCKET);
        let refuse = |source: io::Error| {
            BindError(format!(
                "cannot listen on the socket {}: {source}; give --run-dir a directory on a file system that supports Unix sockets",
                named.display()
            ))
        };
        let absolute = run_dir.name().canonicalize().map_err(refuse)?;
        let url = url_of(&absolute.join(WORKER_SOCKET))
            .ok_or_else(|| refuse(io::Error::other("the path is not UTF-8")))?;
        // This path also fits the kernel's limit for sockets, however long the name is.
        let path = run_dir.path().join(WORKER_SOCKET);
        match std::fs::remove_file(&path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(refuse(error)),
            _ => {}
        }
        let listener = UnixListener::bind(&path).map_err(refuse)?;
        let socket = Self {
            run_dir: run_dir.clone(),
            url,
        };
        // Until now the umask determined the mode, which is safe because the acceptor also checks the peer's
        // user.
        std::fs::set_permissions(&path, PermissionsExt::from_mode(0o600)).map_err(refuse)?;
        Ok((socket, listener))
    }

    /// Returns the URL to which local workers connect: `unix:///RUN_DIR/workers.sock`.
    pub fn url(&self) -> &str {
        &self.url
    }
}

impl Drop for WorkerSocket {
    fn drop(&mut self) {
        // This fails if the run directory has been removed.
        let _ = std::fs::remove_file(self.run_dir.path().join(WORKER_SOCKET));
    }
}

#[cfg(test)]
mod tests {
    use common::socket::ShortPath;

    use super::*;

    #[tokio::test]
    async fn each_coordinator_of_a_run_has_the_same_socket_for_its_user_alone() {
        let root = tempfile::tempdir().unwrap();
        let run_dir = root.path().join("run".repeat(40));
        std::fs::create_dir(&run_dir).unwrap();
        let run_dir = Directory::open(&run_dir).unwrap();
        let (first, listener) = WorkerSocket::bind(&run_dir).unwrap();
        let url = first.url().to_owned();
        let path = common::socket::path_of(&url).unwrap().to_owned();
        let mode = std::fs::metadata(&path).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
        // Simulate a killed coordinator: the socket file remains, but nothing listens on it.
        std::mem::forget(first);
        drop(listener);
        assert!(path.exists());
        let (second, listener) = WorkerSocket::bind(&run_dir).unwrap();
        assert_eq!(second.url(), url);
        let short = ShortPath::of(&path).unwrap();
        let (connected, accepted) = tokio::join!(
            tokio::net::UnixStream::connect(short.as_path()),
            listener.accept()
        );
        assert!(connected.is_ok() && accepted.is_ok());
        drop(second);
        assert!(!path.exists());

        let (former, _) = WorkerSocket::bind(&run_dir).unwrap();
        std::fs::remove_dir_all(run_dir.name()).unwrap();
        std::fs::create_dir(run_dir.name()).unwrap();
        let _successor = WorkerSocket::bind(&Directory::open(run_dir.name()).unwrap()).unwrap();
        drop(former);
        assert!(path.exists(), "the socket of another run has been removed");
        let error = WorkerSocket::bind(&run_dir).unwrap_err();
        assert!(error.to_string().contains("--run-dir"), "{error}");
    }
}
