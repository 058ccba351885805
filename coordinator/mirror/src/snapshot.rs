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

use atomic_file::is_partial;
use bucket::cache::checksum_of;
use bucket::{Error, Kind, LocalFile};
use rundir::checkpoints::MANIFEST;
use rundir::journal::{EVENTS, is_tentative, is_well_formed, whole_lines};
use rundir::{CONFIG, Checksums, LOCK, METRICS, Role};
use twox_hash::XxHash3_64;

use crate::audit::Faults;
use crate::plan::{Local, Plan};
use crate::protocol::{Body, Content, Files, INDEX, STAGED, Snapshot};

/// The size up to which a file is read at once, so that a snapshot keeps few files open.
const SMALL: u64 = 1 << 20;
/// The size of the largest object that S3 and Azure copy in one request.
pub const MAX_FILE_BYTES: u64 = 5_000 << 20;
const ATTEMPTS: usize = 100;

/// Changes whenever a file's contents do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Stamp {
    inode: u64,
    bytes: u64,
    /// The time of the last change, which unlike the modification time cannot be set.
    changed: (i64, i64),
    modified: SystemTime,
}

type Stamps = BTreeMap<String, Stamp>;

enum Source {
    Read(Vec<u8>),
    Open(Arc<File>),
}

impl Source {
    fn open(path: &Path, bytes: u64) -> io::Result<Self> {
        let open = Self::Open(Arc::new(File::open(path)?));
        match bytes {
            ..=SMALL => Ok(Self::Read(open.read(bytes)?)),
            MAX_FILE_BYTES.. => Err(io::Error::other(
                "a file of 5,000 MiB or more cannot be uploaded",
            )),
            _ => Ok(open),
        }
    }

    fn read(&self, length: u64) -> io::Result<Vec<u8>> {
        match self {
            Self::Read(bytes) => Ok(bytes[..length as usize].to_vec()),
            Self::Open(file) => {
                let mut bytes = vec![0; length as usize];
                file.read_exact_at(&mut bytes, 0)?;
                Ok(bytes)
            }
        }
    }

    fn content(&self, bytes: u64) -> io::Result<Content> {
        let checksum = match self {
            Self::Read(read) => XxHash3_64::oneshot(&read[..bytes as usize]),
            Self::Open(file) => checksum_of(file, bytes)?,
        };
        Ok(Content::new(bytes, checksum))
    }

    /// Returns whether this file, which has so many `bytes`, begins with `start`.
    fn starts_with(&self, bytes: u64, start: &Content) -> io::Result<bool> {
        Ok(
            bytes >= start.bytes
                && (start.hash().is_none() || self.content(start.bytes)? == *start),
        )
    }
}

pub(crate) struct Captured {
    root: PathBuf,
    pub(crate) plan: Plan,
    /// The files that the bucket may lack.
    sources: BTreeMap<String, Source>,
    /// The time at which the newest checkpoint was written.
    pub(crate) checkpoint: Option<SystemTime>,
    /// Whether the state is that of a resume which may still be undone.
    pub(crate) is_tentative: bool,
}

impl Snapshot for Captured {
    fn files(&self) -> &BTreeMap<String, Content> {
        &self.plan.files
    }

    fn must_upload(&self, name: &str) -> bool {
        self.plan.uploads.contains(name)
    }

    fn body(&self, name: &str) -> Result<Body, Error> {
        let path = self.root.join(name);
        let (Some(source), Some(content)) = (self.sources.get(name), self.files().get(name)) else {
            return Err(Error::new(
                Kind::Conflict,
                format!("{} has changed", path.display()),
            ));
        };
        Ok(match source {
            Source::Read(bytes) => Body::Bytes(bytes[..content.bytes as usize].to_vec()),
            Source::Open(file) => Body::File(LocalFile {
                file: Arc::clone(file),
                bytes: content.bytes,
                path,
            }),
        })
    }
}

/// Takes the snapshots of one directory, and remembers the checksums of its files.
#[derive(Default)]
pub(crate) struct Scanner {
    known: BTreeMap<String, (Stamp, Content)>,
}

impl Scanner {
    /// With `adopts`, a run that has no checksums gets them first.
    pub(crate) fn capture(
        &mut self,
        root: &Path,
        committed: &Files,
        faults: &Faults,
        adopts: bool,
    ) -> io::Result<Captured> {
        if adopts
            && [CONFIG, METRICS]
                .iter()
                .any(|name| root.join(name).exists())
        {
            rundir::adopt(root)?;
        }
        for _ in 0..ATTEMPTS {
            match self.attempt(root, committed, faults) {
                Ok(Some(captured)) => return Ok(captured),
                Ok(None) => {}
                // A file was removed or replaced after it was listed.
                Err(error) if is_race(&error) && root.is_dir() => {}
                Err(error) => return Err(error),
            }
        }
        Err(io::Error::other("its files change all the time"))
    }

    fn attempt(
        &mut self,
        root: &Path,
        committed: &Files,
        faults: &Faults,
    ) -> io::Result<Option<Captured>> {
        let before = stamps(root)?;
        self.known
            .retain(|name, (stamp, _)| before.get(name) == Some(stamp));
        let committed_content = |name: &str| committed.get(name).map(|entry| &entry.content);
        let mut sources = BTreeMap::new();
        for (name, stamp) in &before {
            let known = self.known.get(name).map(|(_, content)| content);
            if known.is_none() || known != committed_content(name) || faults.contains_key(name) {
                sources.insert(name.clone(), Source::open(&root.join(name), stamp.bytes)?);
            }
        }
        let checksums = Checksums::read(root);
        let has_journal = (checksums.as_ref()).is_none_or(|checksums| checksums.has_journal(root));
        let matters = |(name, _): &(&String, &Stamp)| Role::of(name) != Role::Log;
        let after = stamps(root)?;
        if before
            .iter()
            .filter(matters)
            .ne(after.iter().filter(matters))
        {
            return Ok(None);
        }
        let mut local = Local {
            checksums,
            has_journal,
            ..Local::default()
        };
        let mut is_resume_tentative = false;
        for (name, source) in &sources {
            let (stamp, mut bytes) = (before[name], before[name].bytes);
            if name == EVENTS {
                // A resume removes an incomplete last line, so the bucket must not get one.
                let text = source.read(bytes)?;
                let lines = whole_lines(&text);
                bytes = lines.len() as u64;
                // No checksum covers the newest lines.
                local.has_journal &= is_well_formed(lines);
                is_resume_tentative = is_tentative(lines);
            }
            if !self.known.contains_key(name) {
                self.known
                    .insert(name.clone(), (stamp, source.content(bytes)?));
            }
            let only_grows = name == EVENTS || Role::of(name) == Role::Log;
            if let Some(start) = committed_content(name).filter(|_| only_grows)
                && !source.starts_with(bytes, start)?
            {
                local.diverged.insert(name.clone());
            }
        }
        let file = |(name, (_, content)): (&String, &(_, Content))| (name.clone(), content.clone());
        local.files = self.known.iter().map(file).collect();
        let manifests = before.iter().filter(|(name, _)| name.ends_with(MANIFEST));
        Ok(Some(Captured {
            root: root.to_owned(),
            plan: Plan::new(&local, committed, faults),
            sources,
            checkpoint: manifests.map(|(_, stamp)| stamp.modified).max(),
            is_tentative: is_resume_tentative,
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
                    changed: (metadata.ctime(), metadata.ctime_nsec()),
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
    use crate::protocol::{Entry, Store};

    async fn uploaded(captured: &Captured, name: &str) -> Vec<u8> {
        let bucket = bucket::Bucket::in_memory(bucket::Url::of("s3://b/run").unwrap().unwrap());
        Store::write(&bucket, name, captured.body(name).unwrap())
            .await
            .unwrap();
        bucket.read(name, None, None).await.unwrap().0.to_vec()
    }

    fn committed(captured: &Captured) -> Files {
        let entry = |(name, content)| (name, Entry::new(content, None));
        captured.files().clone().into_iter().map(entry).collect()
    }

    #[tokio::test]
    async fn a_snapshot_keeps_what_the_run_replaces_or_appends_to_later() {
        let (folder, mut scanner) = (tempfile::tempdir().unwrap(), Scanner::default());
        let root = folder.path();
        let mut capture = |files: &Files| scanner.capture(root, files, &Faults::new(), false);
        let large = [vec![b'7'; SMALL as usize], vec![b'\n']].concat();
        for name in [CONFIG, EVENTS, "best", LOCK, ".partial-1"] {
            fs::write(root.join(name), &large).unwrap();
        }
        let first = capture(&Files::new()).unwrap();
        assert_eq!(
            Vec::from_iter(first.files().keys()),
            ["best", CONFIG, EVENTS]
        );
        fs::write(root.join("new"), "better").unwrap();
        fs::rename(root.join("new"), root.join("best")).unwrap();
        let mut events = File::options()
            .append(true)
            .open(root.join(EVENTS))
            .unwrap();
        io::Write::write_all(&mut events, b"8\nhalf a line").unwrap();
        for name in ["best", EVENTS] {
            assert!(uploaded(&first, name).await == large, "{name}");
        }

        let files = committed(&first);
        let second = capture(&files).unwrap();
        assert_eq!(Vec::from_iter(second.sources.keys()), ["best", EVENTS]);
        assert_eq!(
            Vec::from_iter(second.plan.changes(&files)),
            ["best", EVENTS]
        );
        assert!(uploaded(&second, EVENTS).await.ends_with(b"7\n8\n"));
        let files = committed(&second);
        assert_eq!(capture(&files).unwrap().plan.changes(&files).count(), 0);
    }

    #[test]
    fn deleted_files_stay_in_the_snapshot() {
        let (folder, mut scanner) = (tempfile::tempdir().unwrap(), Scanner::default());
        let root = folder.path();
        let mut capture = |files: &Files| scanner.capture(root, files, &Faults::new(), true);
        let names = [rundir::BEST_WEIGHTS, CONFIG, EVENTS, "notes.txt"];
        for name in names {
            fs::write(root.join(name), "1\n").unwrap();
        }
        let files = committed(&capture(&Files::new()).unwrap());
        for name in names {
            fs::remove_file(root.join(name)).unwrap();
            assert_eq!(capture(&files).unwrap().plan.changes(&files).count(), 0);
        }
    }
}
