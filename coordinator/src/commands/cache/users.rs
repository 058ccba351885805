//! Keeps the cache from being removed while a process uses it.
//!
//! Each command holds a shared lock on the cache, and a removal needs the exclusive one. That also works between
//! containers, and between machines with a shared file system. Older versions, and a worker that is started without this
//! program, hold no lock, so the processes of this machine are searched too.

use std::ffi::{OsStr, OsString};
use std::fs::{self, File, TryLockError};
use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use common::cache_dirs::{self, DEFAULT_CACHE};
use common::logging::last_value;
use coordinator_job::output::Output;
use rustix::io::{FdFlags, fcntl_setfd};

use super::decision::Reason;
use super::inventory::{Places, is_same};

/// The name of the lock file. It is never deleted, because a lock on a deleted file excludes no other process.
const LOCK: &str = ".lock";

/// Creates the lock files where that is possible, and returns their paths. The directory `data` gets none, because most
/// commands do not create it; the lock in the user's cache stands for it.
fn lock_files(places: &Places) -> Vec<PathBuf> {
    if let Some(cache) = &places.of_user {
        // A command also works without a writable home directory.
        let _ = fs::create_dir_all(cache);
    }
    let caches = places.of_user.iter().chain(&places.named);
    let mut files = Vec::from_iter(caches.map(|cache| cache.join(LOCK)));
    for file in &files {
        let _ = File::create_new(file);
    }
    files.dedup_by(|one, other| is_same(one, other));
    files
}

/// NFS grants an exclusive lock only on a file that is open for writing, which a file of another user may not allow.
fn open(path: &Path) -> io::Result<File> {
    let writable = File::options().read(true).write(true).open(path);
    writable.or_else(|_| File::open(path))
}

/// Keeps the cache from being removed until the returned files are closed. It waits for a removal that is under way,
/// and says so.
pub fn hold(output: &Output) -> Vec<File> {
    let hold = |path: PathBuf| {
        let file = open(&path).ok()?;
        // On a file system without locks, nothing is ever removed.
        if let Err(TryLockError::WouldBlock) = file.try_lock_shared() {
            output.note(&format!(
                "waiting for `coordinator cache`, which has locked {}",
                path.display()
            ));
            file.lock_shared().ok()?;
        }
        Some(file)
    };
    let files = lock_files(&Places::of_process());
    files.into_iter().filter_map(hold).collect()
}

/// Is like [`hold`], but the program that replaces this process inherits the locks.
pub fn hold_across_exec(output: &Output) -> Vec<File> {
    let mut files = hold(output);
    files.retain(|file| fcntl_setfd(file, FdFlags::empty()).is_ok());
    files
}

/// Takes the exclusive lock of the file at `path`, if that exists.
pub(super) fn lock(path: &Path) -> Result<Option<File>, Reason> {
    let unchecked = |error| Reason::Unchecked(format!("cannot lock {}: {error}", path.display()));
    let file = match open(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        file => file.map_err(unchecked)?,
    };
    match file.try_lock() {
        Ok(()) => Ok(Some(file)),
        Err(TryLockError::WouldBlock) => Err(Reason::Locked(path.to_owned())),
        Err(TryLockError::Error(error)) => Err(unchecked(error)),
    }
}

/// Makes other commands wait until the returned files are closed. Fails if the cache is in use.
pub(super) fn exclude(places: &Places) -> Result<Vec<File>, Reason> {
    let mut locks = Vec::new();
    for file in lock_files(places) {
        locks.extend(lock(&file)?);
    }
    let caches = places.caches();
    let unchecked = |error| Reason::Unchecked(format!("cannot read /proc: {error}"));
    for process in fs::read_dir("/proc").map_err(unchecked)?.flatten() {
        let used = caches_of(&process.path()).unwrap_or_default();
        if (used.iter()).any(|used| caches.iter().any(|cache| is_same(used, cache))) {
            return Err(Reason::Process(process.file_name().display().to_string()));
        }
    }
    Ok(locks)
}

/// Returns the cache directories of the process with this folder in `/proc`, if it is one of these programs and this user
/// may inspect it.
fn caches_of(process: &Path) -> Option<Vec<PathBuf>> {
    let program = fs::read_link(process.join("exe")).ok()?;
    let program = program.file_name()?.to_str()?;
    if !matches!(
        program.trim_end_matches(" (deleted)"),
        "coordinator" | "worker"
    ) {
        return None;
    }
    let words = |file: &str| {
        let bytes = fs::read(process.join(file)).ok()?;
        let words = bytes.split(|byte| *byte == 0).map(OsStr::from_bytes);
        Some(Vec::from_iter(words.map(OsString::from)))
    };
    let (arguments, environment) = (words("cmdline")?, words("environ")?);
    if arguments.get(1).is_some_and(|command| command == "cache") {
        return None;
    }
    let variable = |name: &str| {
        let start = format!("{name}=");
        let mut entries = environment.iter().map(|entry| entry.as_bytes());
        let value = entries.find_map(|entry| entry.strip_prefix(start.as_bytes()))?;
        Some(OsStr::from_bytes(value).to_owned())
    };
    let named = last_value(&arguments, "--cache-dir").map(PathBuf::from);
    let named = named.or_else(|| cache_dirs::named(variable));
    // An absolute path replaces the working directory.
    let cache = process
        .join("cwd")
        .join(named.unwrap_or(DEFAULT_CACHE.into()));
    Some(
        cache_dirs::of_user(variable)
            .into_iter()
            .chain([cache])
            .collect(),
    )
}
