//! Atomic file replacement: a reader sees either the old or the new contents, even after a crash. The steps
//! are those that POSIX requires for durability: write, fsync the file, rename, fsync the directory.

use std::fs::{File, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use tempfile::{Builder, NamedTempFile, TempDir};

/// The number of bytes written between two syncs. On a journaling file system such as ext4, syncing a small
/// file waits for all pending data. Syncing a record took up to 88 ms while a checkpoint was written in one
/// piece, and at most 19 ms with pieces of 1 to 32 MiB.
const PIECE: usize = 16 << 20;

/// The name prefix of temporary files and directories.
const PARTIAL: &str = ".partial-";

/// Atomically replaces `path` with `bytes`.
pub(super) fn write(path: &Path, bytes: &[u8]) -> io::Result<()> {
    write_with(path, |file| write_in_pieces(file, bytes))
}

/// Atomically replaces `path` with the contents that `fill` writes. On error, `path` is unchanged and no
/// temporary file remains.
pub(super) fn write_with(
    path: &Path,
    fill: impl FnOnce(&mut File) -> io::Result<()>,
) -> io::Result<()> {
    let mut file = temporary(path)?;
    fill(file.as_file_mut())?;
    file.as_file().sync_all()?;
    file.persist(path).map_err(|error| error.error)?;
    sync(directory(path))
}

/// Writes `bytes` in pieces of [`PIECE`] bytes, and syncs after each piece except the last.
pub(super) fn write_in_pieces(file: &mut File, bytes: &[u8]) -> io::Result<()> {
    let mut pieces = bytes.chunks(PIECE).peekable();
    while let Some(piece) = pieces.next() {
        file.write_all(piece)?;
        if pieces.peek().is_some() {
            file.sync_data()?;
        }
    }
    Ok(())
}

/// Creates a temporary file in the directory of `path`. It is deleted on drop unless it is persisted.
pub(super) fn temporary(path: &Path) -> io::Result<NamedTempFile> {
    Builder::new()
        .prefix(PARTIAL)
        // Let the umask decide the permissions, as for any new file. By default, tempfile allows only the
        // owner.
        .permissions(Permissions::from_mode(0o666))
        .tempfile_in(directory(path))
}

/// Creates a temporary directory in `parent`. It is deleted on drop unless it has been renamed.
pub(super) fn temporary_directory(parent: &Path) -> io::Result<TempDir> {
    Builder::new()
        .prefix(PARTIAL)
        .permissions(Permissions::from_mode(0o777))
        .tempdir_in(parent)
}

pub(super) fn sync(directory: &Path) -> io::Result<()> {
    File::open(directory)?.sync_all()
}

/// Removes the directory `path` atomically: a crash never leaves a partly deleted directory under that name.
pub(super) fn remove_directory(path: &Path) -> io::Result<()> {
    let trash = temporary_directory(directory(path))?;
    // `rename` may replace an empty directory.
    std::fs::rename(path, trash.path())?;
    trash.close()
}

/// Removes the temporary files that a crash left in `directory`. No write may be in progress there.
pub(super) fn sweep(directory: &Path) -> io::Result<()> {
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

pub(super) fn directory(path: &Path) -> &Path {
    match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent,
        _ => Path::new("."),
    }
}
