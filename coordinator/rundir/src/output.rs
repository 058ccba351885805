//! Writes an output file to a path chosen by the user. The write is atomic, and overwrites an existing file
//! only with `--force`.

use std::fs::{File, Metadata};
use std::io;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, CWD, Mode, OFlags, linkat, openat};
use rustix::io::Errno;

use super::atomic;

/// The reason why an output file was not written. Any existing file is unchanged.
#[derive(Debug, thiserror::Error)]
pub enum OutputError {
    #[error("{path} already exists; use --force to overwrite it, or choose another path")]
    Exists { path: PathBuf },
    /// The path is a directory or a device, which is never overwritten.
    #[error("{path} is not a regular file; choose another path")]
    NoFile { path: PathBuf },
    #[error("cannot write {path}: {source}; choose another path")]
    Write { path: PathBuf, source: io::Error },
}

/// Durably writes `bytes` to `path`. Overwrites an existing file only if `force` is set.
pub fn write_output(path: &Path, bytes: &[u8], force: bool) -> Result<(), OutputError> {
    check_output(path, force)?;
    let written = if force {
        atomic::write(path, bytes)
    } else {
        write_new(path, bytes)
    };
    written.map_err(|source| {
        let path = path.to_owned();
        match source.kind() {
            io::ErrorKind::AlreadyExists => OutputError::Exists { path },
            _ => OutputError::Write { path, source },
        }
    })
}

/// Checks that [`write_output`] would accept `path`, so that a caller can fail before doing slow work.
pub fn check_output(path: &Path, force: bool) -> Result<(), OutputError> {
    let path = path.to_owned();
    match std::fs::metadata(&path).as_ref().map(Metadata::is_file) {
        Ok(false) => Err(OutputError::NoFile { path }),
        Ok(true) if !force => Err(OutputError::Exists { path }),
        _ => Ok(()),
    }
}

/// Writes a new file with `O_TMPFILE` and links it once it is complete, so that a killed process leaves
/// nothing behind.
fn write_new(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let nameless = OFlags::TMPFILE | OFlags::WRONLY | OFlags::CLOEXEC;
    let folder = atomic::directory(path);
    let mut file = match openat(CWD, folder, nameless, Mode::from_raw_mode(0o666)) {
        Ok(descriptor) => File::from(descriptor),
        // Some network file systems do not support `O_TMPFILE`.
        Err(Errno::OPNOTSUPP | Errno::ISDIR | Errno::INVAL) => return write_named(path, bytes),
        Err(error) => return Err(error.into()),
    };
    atomic::write_in_pieces(&mut file, bytes)?;
    file.sync_all()?;
    let nameless = format!("/proc/self/fd/{}", file.as_raw_fd());
    linkat(CWD, nameless, CWD, path, AtFlags::SYMLINK_FOLLOW)?;
    atomic::sync(folder)
}

fn write_named(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let mut file = atomic::temporary(path)?;
    atomic::write_in_pieces(file.as_file_mut(), bytes)?;
    file.as_file().sync_all()?;
    file.persist_noclobber(path).map_err(|error| error.error)?;
    atomic::sync(atomic::directory(path))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::names;

    #[test]
    fn a_file_is_overwritten_only_by_force_and_a_folder_never() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("model.onnx");
        write_output(&path, b"first", false).unwrap();
        let refused = write_output(&path, b"second", false).unwrap_err();
        assert!(matches!(refused, OutputError::Exists { .. }), "{refused}");
        assert_eq!(std::fs::read(&path).unwrap(), b"first");
        write_output(&path, b"third", true).unwrap();
        assert_eq!(std::fs::read(&path).unwrap(), b"third");
        let refused = write_output(folder.path(), b"", true).unwrap_err();
        assert!(matches!(refused, OutputError::NoFile { .. }), "{refused}");
        assert_eq!(names(folder.path()), ["model.onnx"]);
    }

    #[test]
    fn both_ways_to_write_refuse_a_name_that_appeared_meanwhile_and_leave_nothing() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("model.onnx");
        for write in [write_new, write_named] {
            write(&path, b"first").unwrap();
            let refused = write(&path, b"second").unwrap_err();
            assert_eq!(refused.kind(), io::ErrorKind::AlreadyExists);
            assert_eq!(std::fs::read(&path).unwrap(), b"first");
            assert_eq!(names(folder.path()), ["model.onnx"]);
            std::fs::remove_file(&path).unwrap();
        }
    }
}
