//! Atomic file replacement: a reader sees either the old or the new contents, even after a crash. The steps
//! are those that POSIX requires for durability: write, fsync the file, rename, fsync the directory.

use std::fs::{File, Permissions};
use std::io::{self, Seek, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use rustix::fs::{Advice, AtFlags, CWD, Mode, OFlags, fadvise, linkat, openat};
use rustix::io::Errno;
use tempfile::{Builder, NamedTempFile, TempDir};

/// The number of bytes written between two syncs. On a journaling file system such as ext4, syncing a small
/// file waits for all pending data. Syncing a record took up to 88 ms while a checkpoint was written in one
/// piece, and at most 19 ms with pieces of 1 to 32 MiB.
const PIECE: usize = 16 << 20;

/// The name prefix of temporary files and directories.
const PARTIAL: &str = ".partial-";

/// A file that has a temporary name until it is committed. It is deleted if it is dropped before that.
#[derive(Debug)]
pub struct AtomicFile(NamedTempFile);

impl AtomicFile {
    /// Creates an empty file in `directory`, which must be on the file system of the final path.
    pub fn new_in(directory: &Path) -> io::Result<Self> {
        Builder::new()
            .prefix(PARTIAL)
            // Let the umask decide the permissions, as for any new file. By default, tempfile allows only the
            // owner.
            .permissions(Permissions::from_mode(0o666))
            .tempfile_in(directory)
            .map(Self)
    }

    pub fn as_file(&self) -> &File {
        self.0.as_file()
    }

    /// Starts writing the bytes from `offset` on to the disk, without waiting for them. A large file then reaches the
    /// disk while it grows, which leaves little for its commit to wait for.
    pub fn start_writeback(&self, offset: u64) {
        // For this advice, Linux starts writing the dirty pages. Where it has no effect, the commit writes them.
        let _ = fadvise(self.as_file(), offset, None, Advice::DontNeed);
    }

    /// Syncs the file and renames it to `path`, replacing any file of that name. The new name survives a power failure
    /// only after a [`sync`] of its directory.
    pub fn commit(self, path: &Path) -> io::Result<()> {
        self.as_file().sync_all()?;
        self.0.persist(path)?;
        Ok(())
    }

    /// Like [`commit`](Self::commit), but syncs the directory too, and copies the file if `path` is on another file system.
    pub fn move_to(self, path: &Path) -> io::Result<()> {
        self.as_file().sync_all()?;
        match self.0.persist(path) {
            Ok(_) => sync(directory(path)),
            Err(failed) if failed.error.kind() == io::ErrorKind::CrossesDevices => {
                copy(failed.file.as_file(), path)
            }
            Err(failed) => Err(failed.error),
        }
    }

    /// Like [`commit`](Self::commit), but fails with [`io::ErrorKind::AlreadyExists`] if `path` exists.
    pub fn commit_new(self, path: &Path) -> io::Result<()> {
        self.as_file().sync_all()?;
        self.0.persist_noclobber(path)?;
        Ok(())
    }
}

/// Atomically and durably replaces `path` with `bytes`. On error, no temporary file remains.
pub fn write(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let file = AtomicFile::new_in(directory(path))?;
    write_in_pieces(file.as_file(), bytes)?;
    file.commit(path)?;
    sync(directory(path))
}

/// Like [`write()`], for all the contents of the file `source`.
pub fn copy(mut source: &File, path: &Path) -> io::Result<()> {
    let file = AtomicFile::new_in(directory(path))?;
    source.rewind()?;
    io::copy(&mut source, &mut file.as_file())?;
    file.commit(path)?;
    sync(directory(path))
}

/// Like [`write()`], but does not wait for the disk. Readers never see a part of the file, unless the power fails.
pub fn write_without_sync(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let file = AtomicFile::new_in(directory(path))?;
    file.as_file().write_all(bytes)?;
    file.0.persist(path)?;
    Ok(())
}

/// Like [`write()`], but fails with [`io::ErrorKind::AlreadyExists`] if `path` exists. With `O_TMPFILE`, the file has no
/// name until it is complete, so that a killed process leaves nothing behind.
pub fn write_new(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let nameless = OFlags::TMPFILE | OFlags::WRONLY | OFlags::CLOEXEC;
    let file = match openat(CWD, directory(path), nameless, Mode::from_raw_mode(0o666)) {
        Ok(descriptor) => File::from(descriptor),
        // Some network file systems do not support `O_TMPFILE`.
        Err(Errno::OPNOTSUPP | Errno::ISDIR | Errno::INVAL) => return write_named(path, bytes),
        Err(error) => return Err(error.into()),
    };
    write_in_pieces(&file, bytes)?;
    file.sync_all()?;
    let nameless = format!("/proc/self/fd/{}", file.as_raw_fd());
    linkat(CWD, nameless, CWD, path, AtFlags::SYMLINK_FOLLOW)?;
    sync(directory(path))
}

fn write_named(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let file = AtomicFile::new_in(directory(path))?;
    write_in_pieces(file.as_file(), bytes)?;
    file.commit_new(path)?;
    sync(directory(path))
}

/// Writes `bytes` in pieces of [`PIECE`] bytes, and syncs after each piece except the last.
fn write_in_pieces(mut file: &File, bytes: &[u8]) -> io::Result<()> {
    let mut pieces = bytes.chunks(PIECE).peekable();
    while let Some(piece) = pieces.next() {
        file.write_all(piece)?;
        if pieces.peek().is_some() {
            file.sync_data()?;
        }
    }
    Ok(())
}

/// Syncs the complete file `partial` and renames it to `path`. This serves files that need a fixed temporary name, because
/// the next attempt resumes or overwrites them.
pub fn commit(partial: &Path, path: &Path) -> io::Result<()> {
    File::open(partial)?.sync_all()?;
    std::fs::rename(partial, path)
}

/// Creates a temporary directory in `parent`. It is deleted on drop unless it has been renamed.
pub fn temporary_directory(parent: &Path) -> io::Result<TempDir> {
    Builder::new()
        .prefix(PARTIAL)
        .permissions(Permissions::from_mode(0o777))
        .tempdir_in(parent)
}

/// Makes the names in `directory` durable.
pub fn sync(directory: &Path) -> io::Result<()> {
    File::open(directory)?.sync_all()
}

/// Removes the directory `path` atomically: a crash never leaves a partly deleted directory under that name.
pub fn remove_directory(path: &Path) -> io::Result<()> {
    let trash = temporary_directory(directory(path))?;
    // `rename` may replace an empty directory.
    std::fs::rename(path, trash.path())?;
    trash.close()
}

/// Removes the temporary files that a crash left in `directory`. No write may be in progress there.
pub fn sweep(directory: &Path) -> io::Result<()> {
    for entry in std::fs::read_dir(directory)? {
        let entry = entry?;
        if !is_partial(&entry.file_name().to_string_lossy()) {
            continue;
        }
        if entry.file_type()?.is_dir() {
            std::fs::remove_dir_all(entry.path())?;
        } else {
            std::fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

/// Returns whether `name` is that of a temporary file or directory.
pub fn is_partial(name: &str) -> bool {
    name.starts_with(PARTIAL)
}

/// Returns the directory that holds `path`, which is `.` for a bare name.
pub fn directory(path: &Path) -> &Path {
    match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent,
        _ => Path::new("."),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(directory: &Path) -> Vec<String> {
        let entries = std::fs::read_dir(directory).unwrap();
        Vec::from_iter(entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()))
    }

    #[test]
    fn a_file_that_is_not_committed_leaves_the_former_contents_and_nothing_else() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("curves.png");
        write(&path, b"whole").unwrap();
        let file = AtomicFile::new_in(folder.path()).unwrap();
        file.as_file().write_all(b"ha").unwrap();
        assert!(names(folder.path()).iter().any(|name| is_partial(name)));
        drop(file);
        assert_eq!(std::fs::read(&path).unwrap(), b"whole");
        assert_eq!(names(folder.path()), ["curves.png"]);
    }

    #[test]
    fn a_file_moves_to_any_file_system() {
        let here = tempfile::tempdir().unwrap();
        for parent in [here.path(), Path::new("/dev/shm")] {
            let file = AtomicFile::new_in(here.path()).unwrap();
            file.as_file().write_all(b"state").unwrap();
            file.start_writeback(0);
            let target = tempfile::tempdir_in(parent).unwrap();
            file.move_to(&target.path().join("moved")).unwrap();
            assert_eq!(
                std::fs::read(target.path().join("moved")).unwrap(),
                b"state"
            );
            assert_eq!(names(target.path()), ["moved"]);
            assert!(!names(here.path()).iter().any(|name| is_partial(name)));
        }
    }

    #[test]
    fn a_directory_that_cannot_be_synced_is_an_error() {
        assert!(sync(Path::new("/proc")).is_err());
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
