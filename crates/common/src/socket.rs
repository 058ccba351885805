//! Unix socket addresses in gRPC's form, `unix:///absolute/path`, and a workaround for the length limit of
//! socket paths. It opens no socket.

use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::net::SocketAddr;
use std::path::{Path, PathBuf};

const SCHEME: &str = "unix:";

/// Returns the path of a `unix` URL, such as `unix:///run/x.sock` or `unix:/run/x.sock`. Returns `None` for
/// another scheme or a relative path.
pub fn path_of(url: &str) -> Option<&Path> {
    let path = url.strip_prefix(SCHEME)?;
    // Two slashes introduce the URL's authority, which must be empty.
    let path = path
        .strip_prefix("//")
        .filter(|rest| rest.starts_with('/'))
        .unwrap_or(path);
    (path.starts_with('/') && !path.starts_with("//")).then(|| Path::new(path))
}

/// Returns the URL of the socket at `path`, or `None` if the path is relative or not UTF-8.
pub fn url_of(path: &Path) -> Option<String> {
    let text = path.to_str().filter(|text| text.starts_with('/'))?;
    Some(format!("{SCHEME}//{text}"))
}

/// A path to a Unix socket that fits the kernel's limit of 107 bytes (unix(7)), and is valid while this value
/// lives. A longer path is shortened through a file descriptor of its directory in `/proc/self/fd`.
#[derive(Debug)]
pub struct ShortPath {
    path: PathBuf,
    _folder: Option<File>,
}

impl ShortPath {
    /// Returns a short path to the socket at `path`, which need not exist yet.
    pub fn of(path: &Path) -> io::Result<Self> {
        if SocketAddr::from_pathname(path).is_ok() {
            return Ok(Self {
                path: path.to_owned(),
                _folder: None,
            });
        }
        let invalid = || io::Error::from(io::ErrorKind::InvalidInput);
        let name: &OsStr = path.file_name().ok_or_else(invalid)?;
        let folder = File::open(path.parent().ok_or_else(invalid)?)?;
        let through = PathBuf::from(format!("/proc/self/fd/{}", folder.as_raw_fd()));
        Ok(Self {
            path: through.join(name),
            _folder: Some(folder),
        })
    }

    pub fn as_path(&self) -> &Path {
        &self.path
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::{UnixListener, UnixStream};

    use super::*;

    #[test]
    fn urls_and_paths_lead_to_each_other() {
        let path = Path::new("/run/a b/workers.sock");
        let url = url_of(path).unwrap();
        assert_eq!(url, "unix:///run/a b/workers.sock");
        assert_eq!(path_of(&url), Some(path));
        assert_eq!(path_of("unix:/run/x"), Some(Path::new("/run/x")));
        for other in [
            "unix:x",
            "unix://host/x",
            "unix:",
            "unix://",
            "http://h:1",
            "/run/x",
            "unix:////x",
        ] {
            assert_eq!(path_of(other), None, "{other}");
        }
        assert_eq!(url_of(Path::new("run/x")), None);
    }

    #[test]
    fn a_socket_is_reached_however_long_its_path_is() {
        let root = tempfile::tempdir().unwrap();
        for folder in ["short", &"long".repeat(50)] {
            let path = root.path().join(folder).join("x.sock");
            assert!(ShortPath::of(&path).is_err() || folder == "short");
            std::fs::create_dir(path.parent().unwrap()).unwrap();
            let listener = UnixListener::bind(ShortPath::of(&path).unwrap().as_path()).unwrap();
            assert!(path.exists());
            UnixStream::connect(ShortPath::of(&path).unwrap().as_path()).unwrap();
            drop(listener);
        }
    }
}
