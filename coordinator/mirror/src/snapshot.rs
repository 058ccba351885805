//! Captures a run directory while the run writes to it.
//!
//! A run can resume from the state that its directory has at any one moment, because it must survive a crash. So a
//! snapshot opens the changed files, and counts if the directory is the same before and after. The open files keep
//! their contents, because a run only appends to files, replaces them or removes them.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use bucket::cache::checksum_of;
use bucket::{Error, Kind};
use rundir::checkpoints::MANIFEST;
use rundir::journal::EVENTS;
use rundir::tensorboard::TENSORBOARD;
use rundir::{CONFIG, LOCK, LOGS, is_partial};
use twox_hash::XxHash3_64;

use crate::deleted::deleted_weights;
use crate::protocol::{Content, Files, INDEX, STAGED, Snapshot};

/// The size up to which a file is read at once, so that a snapshot keeps few files open.
const SMALL: u64 = 1 << 20;
/// The size of the largest object that S3 and Azure accept in one request.
const LARGEST: u64 = 5_000 << 20;
const ATTEMPTS: usize = 100;

/// Changes whenever a file's contents do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Stamp {
    inode: u64,
    bytes: u64,
    modified: SystemTime,
}

type Stamps = BTreeMap<String, Stamp>;

/// Returns whether a file grows all the time, and is not needed to resume the run.
pub(crate) fn is_log(name: &str) -> bool {
    name.split_once('/')
        .is_some_and(|(folder, _)| [LOGS, TENSORBOARD].contains(&folder))
}

#[derive(Clone)]
enum Source {
    Read(Arc<[u8]>),
    Open(Arc<File>),
}

impl Source {
    fn open(path: &Path, bytes: u64) -> io::Result<Self> {
        let open = Self::Open(Arc::new(File::open(path)?));
        match bytes {
            ..=SMALL => Ok(Self::Read(open.read(bytes)?.into())),
            LARGEST.. => Err(io::Error::other(
                "a file of 5,000 MiB or more cannot be uploaded",
            )),
            _ => Ok(open),
        }
    }

    fn read(&self, length: u64) -> io::Result<Vec<u8>> {
        match self {
            Self::Read(bytes) => Ok(bytes.to_vec()),
            Self::Open(file) => {
                let mut bytes = vec![0; length as usize];
                file.read_exact_at(&mut bytes, 0)?;
                Ok(bytes)
            }
        }
    }

    fn content(&self, bytes: u64) -> io::Result<Content> {
        let checksum = match self {
            Self::Read(bytes) => XxHash3_64::oneshot(bytes),
            Self::Open(file) => checksum_of(file, bytes)?,
        };
        Ok(Content::new(bytes, checksum))
    }
}

pub(crate) struct Captured {
    root: PathBuf,
    files: BTreeMap<String, Content>,
    /// The files that the bucket may lack.
    sources: BTreeMap<String, Source>,
    /// The time at which the newest checkpoint was written.
    pub(crate) checkpoint: Option<SystemTime>,
}

impl Captured {
    /// Returns the names of the files that were added, changed or removed since `committed`.
    pub(crate) fn changes<'a>(&'a self, committed: &'a Files) -> impl Iterator<Item = &'a String> {
        let differs = |name: &&String| {
            self.files.get(*name) != committed.get(*name).map(|entry| &entry.content)
        };
        self.files.keys().chain(committed.keys()).filter(differs)
    }
}

impl Snapshot for Captured {
    fn files(&self) -> &BTreeMap<String, Content> {
        &self.files
    }

    async fn read(&self, name: &str) -> Result<Vec<u8>, Error> {
        let path = self.root.join(name);
        let (Some(source), Some(content)) = (self.sources.get(name), self.files.get(name)) else {
            return Err(Error::new(
                Kind::Conflict,
                format!("{} has changed", path.display()),
            ));
        };
        let (source, bytes) = (source.clone(), content.bytes);
        let read = tokio::task::spawn_blocking(move || source.read(bytes)).await;
        read.map_err(io::Error::other)
            .flatten()
            .map_err(Error::local(&path))
    }
}

/// Takes the snapshots of one directory, and remembers the checksums of its files.
#[derive(Default)]
pub(crate) struct Scanner {
    known: BTreeMap<String, (Stamp, Content)>,
}

impl Scanner {
    pub(crate) fn capture(&mut self, root: &Path, committed: &Files) -> io::Result<Captured> {
        for _ in 0..ATTEMPTS {
            match self.attempt(root, committed) {
                Ok(Some(captured)) => return Ok(captured),
                Ok(None) => {}
                // A file was removed or replaced after it was listed.
                Err(error) if is_race(&error) && root.is_dir() => {}
                Err(error) => return Err(error),
            }
        }
        Err(io::Error::other("its files change all the time"))
    }

    fn attempt(&mut self, root: &Path, committed: &Files) -> io::Result<Option<Captured>> {
        let before = stamps(root)?;
        if committed.contains_key(CONFIG) && !before.contains_key(EVENTS) {
            // Copying this state would delete the run in the bucket too.
            return Err(io::Error::other(format!("{EVENTS} has been deleted")));
        }
        self.known
            .retain(|name, (stamp, _)| before.get(name) == Some(stamp));
        let mut sources = BTreeMap::new();
        for (name, stamp) in &before {
            let known = self.known.get(name).map(|(_, content)| content);
            if known.is_none() || known != committed.get(name).map(|entry| &entry.content) {
                sources.insert(name.clone(), Source::open(&root.join(name), stamp.bytes)?);
            }
        }
        let deleted = deleted_weights(root, committed);
        let matters = |(name, _): &(&String, &Stamp)| !is_log(name);
        if before
            .iter()
            .filter(matters)
            .ne(stamps(root)?.iter().filter(matters))
        {
            return Ok(None);
        }
        for (name, source) in &sources {
            if !self.known.contains_key(name) {
                let stamp = before[name];
                self.known
                    .insert(name.clone(), (stamp, source.content(stamp.bytes)?));
            }
        }
        let manifests = before.iter().filter(|(name, _)| name.ends_with(MANIFEST));
        let local = self
            .known
            .iter()
            .map(|(name, (_, content))| (name, content));
        let kept = deleted
            .into_iter()
            .map(|name| (name, &committed[name].content));
        let files = local
            .chain(kept)
            .map(|(name, content)| (name.clone(), content.clone()));
        Ok(Some(Captured {
            root: root.to_owned(),
            files: files.collect(),
            sources,
            checkpoint: manifests.map(|(_, stamp)| stamp.modified).max(),
        }))
    }
}

fn is_race(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::NotFound | io::ErrorKind::UnexpectedEof
    )
}

/// Lists the regular files below `root` that belong in the bucket.
fn stamps(root: &Path) -> io::Result<Stamps> {
    let (mut stamps, mut folders) = (Stamps::new(), vec![String::new()]);
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(root.join(&folder))? {
            let entry = entry?;
            let is_kept = |name: &String| !is_partial(name) && !name.contains(char::is_control);
            let name = entry.file_name().into_string().ok().filter(is_kept);
            let name = name.map(|name| folder.clone() + &name);
            let Some(name) = name.filter(|name| ![LOCK, INDEX, STAGED].contains(&name.as_str()))
            else {
                continue;
            };
            let metadata = entry.metadata()?;
            if metadata.is_dir() {
                folders.push(name + "/");
            } else if metadata.is_file() {
                let stamp = Stamp {
                    inode: metadata.ino(),
                    bytes: metadata.len(),
                    modified: metadata.modified()?,
                };
                stamps.insert(name, stamp);
            }
        }
    }
    Ok(stamps)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::Entry;

    fn committed(captured: &Captured) -> Files {
        let files = captured.files.clone().into_iter();
        files
            .map(|(name, content)| {
                (
                    name,
                    Entry {
                        content,
                        staged: None,
                    },
                )
            })
            .collect()
    }

    #[tokio::test]
    async fn a_snapshot_keeps_what_the_run_replaces_or_appends_to_later() {
        let (folder, mut scanner) = (tempfile::tempdir().unwrap(), Scanner::default());
        let root = folder.path();
        let large = vec![7; SMALL as usize + 1];
        for name in [CONFIG, EVENTS, "best", LOCK, ".partial-1"] {
            fs::write(root.join(name), &large).unwrap();
        }
        let first = scanner.capture(root, &Files::new()).unwrap();
        assert_eq!(Vec::from_iter(first.files.keys()), ["best", CONFIG, EVENTS]);
        fs::write(root.join("new"), "better").unwrap();
        fs::rename(root.join("new"), root.join("best")).unwrap();
        let mut events = File::options()
            .append(true)
            .open(root.join(EVENTS))
            .unwrap();
        io::Write::write_all(&mut events, b"more").unwrap();
        for name in ["best", EVENTS] {
            assert!(first.read(name).await.unwrap() == large, "{name}");
        }

        let files = committed(&first);
        let second = scanner.capture(root, &files).unwrap();
        assert_eq!(Vec::from_iter(second.sources.keys()), ["best", EVENTS]);
        assert!(second.changes(&files).all(|name| name != CONFIG));
        assert_eq!(second.changes(&committed(&second)).count(), 0);
    }

    #[test]
    fn deleted_weights_stay_in_the_snapshot() {
        let (folder, mut scanner) = (tempfile::tempdir().unwrap(), Scanner::default());
        let root = folder.path();
        for name in [CONFIG, EVENTS, rundir::BEST_WEIGHTS] {
            fs::write(root.join(name), name).unwrap();
        }
        let files = committed(&scanner.capture(root, &Files::new()).unwrap());
        fs::remove_file(root.join(rundir::BEST_WEIGHTS)).unwrap();
        let captured = scanner.capture(root, &files).unwrap();
        assert_eq!(captured.changes(&files).count(), 0);
    }

    #[test]
    fn a_deleted_directory_does_not_delete_the_run_in_the_bucket() {
        let (folder, mut scanner) = (tempfile::tempdir().unwrap(), Scanner::default());
        let root = folder.path();
        for name in [CONFIG, EVENTS] {
            fs::write(root.join(name), "").unwrap();
        }
        let files = committed(&scanner.capture(root, &Files::new()).unwrap());
        for name in [CONFIG, EVENTS] {
            fs::remove_file(root.join(name)).unwrap();
        }
        assert!(scanner.capture(root, &files).is_err());
    }
}
