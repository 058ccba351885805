//! The local directory in which a run that is kept in a bucket works.

use std::fs::{self, File, TryLockError};
use std::path::{Path, PathBuf};

use bucket::cache::{LocalCopy, Wanted, write_durably};
use bucket::{Bucket, Error, Url};
use rundir::CONFIG;
use rundir::journal::EVENTS;

use crate::MirrorError;
use crate::deleted::deleted_weights;
use crate::protocol::Index;
use crate::snapshot::is_log;
use crate::store::{committed_files, damaged};

/// The extension of the file that holds the copy's id.
const ID: &str = "id";
/// The extension of the directory that holds the files which the last restore has replaced.
const REPLACED: &str = "replaced";

#[derive(Debug, Clone)]
pub struct WorkingCopy {
    copy: LocalCopy,
    pub(crate) url: Url,
}

impl WorkingCopy {
    pub fn new(cache_dir: &Path, url: &Url) -> Self {
        Self {
            copy: LocalCopy::new(cache_dir, url, "work"),
            url: url.clone(),
        }
    }

    pub fn directory(&self) -> PathBuf {
        self.copy.directory()
    }

    /// Keeps other coordinators of this machine out until the returned file is closed.
    pub(crate) fn lock(&self) -> Result<File, MirrorError> {
        let file = self.copy.create()?;
        match file.try_lock() {
            Err(TryLockError::WouldBlock) => Err(MirrorError::Active(self.url.clone())),
            // On a file system without locks, the lease still protects the bucket.
            _ => Ok(file),
        }
    }

    /// Returns the id by which an index names this copy as its source. A copy whose journal is shorter than that in
    /// `index` has none: it is incomplete, or comes from an older image of the disk.
    pub(crate) fn id(&self, index: &Index) -> Option<String> {
        let journal = self.directory().join(EVENTS).metadata().ok()?;
        let uploaded = index
            .files
            .get(EVENTS)
            .map_or(0, |entry| entry.content.bytes);
        let id = fs::read_to_string(self.copy.note(ID)).ok();
        id.filter(|id| !id.is_empty() && journal.len() >= uploaded)
    }

    /// Moves a run out of the directory, in place of one that was moved before, because the bucket may lack its
    /// results. Returns its new path.
    pub(crate) fn set_aside(&self) -> Result<Option<PathBuf>, Error> {
        // An interrupted restore leaves an empty id, and only files that the bucket has.
        let is_whole = fs::read(self.copy.note(ID)).is_ok_and(|id| !id.is_empty());
        if !is_whole || !self.directory().join(CONFIG).is_file() {
            return Ok(None);
        }
        let aside = self.copy.note(REPLACED);
        if aside.exists() {
            fs::remove_dir_all(&aside).map_err(Error::local(&aside))?;
        }
        fs::rename(self.directory(), &aside).map_err(Error::local(&aside))?;
        Ok(Some(aside))
    }

    /// Replaces the directory with the run in `index`.
    pub(crate) async fn restore(&self, bucket: &Bucket, index: &Index) -> Result<(), Error> {
        let id = self.copy.note(ID);
        write_durably(&id, "").map_err(Error::local(&id))?;
        self.copy.clear()?;
        // Without settings, the files are the leftovers of a failed start.
        if index.files.contains_key(CONFIG) {
            let files = self.copy.prune(committed_files(index).collect())?;
            self.download(bucket, files).await?;
        }
        write_durably(&id, &index.source).map_err(Error::local(&id))
    }

    /// Downloads the weights in `index` that somebody has deleted from the directory.
    pub(crate) async fn complete(&self, bucket: &Bucket, index: &Index) -> Result<(), Error> {
        let deleted = deleted_weights(&self.directory(), &index.files);
        let files = committed_files(index).filter(|file| deleted.contains(&&file.name));
        self.download(bucket, files.collect()).await
    }

    /// Fails if a file that the run needs is missing or damaged, because the next upload would make that final.
    async fn download(&self, bucket: &Bucket, files: Vec<Wanted>) -> Result<(), Error> {
        let gone = self.copy.download(bucket, files).await?;
        let needed = gone.iter().find(|file| !is_log(&file.name));
        needed.map_or(Ok(()), |file| Err(damaged(bucket, file)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::{Content, Entry};

    #[test]
    fn a_copy_that_is_behind_the_bucket_is_not_continued() {
        let (cache, url) = (
            tempfile::tempdir().unwrap(),
            Url::of("s3://b/a").unwrap().unwrap(),
        );
        let copy = WorkingCopy::new(cache.path(), &url);
        let _lock = copy.lock().unwrap();
        assert!(matches!(copy.lock(), Err(MirrorError::Active(_))));
        fs::write(copy.copy.note(ID), "one").unwrap();
        let mut index = Index::default();
        let content = Content {
            bytes: 2,
            checksum: String::new(),
        };
        index.files.insert(
            EVENTS.to_owned(),
            Entry {
                content,
                staged: None,
            },
        );
        for (journal, expected) in [("a", None), ("ab", Some("one")), ("abc", Some("one"))] {
            fs::write(copy.directory().join(EVENTS), journal).unwrap();
            assert_eq!(copy.id(&index).as_deref(), expected);
        }
    }

    #[tokio::test]
    async fn a_restore_fails_on_a_missing_or_damaged_object_other_than_a_log() {
        let (cache, url) = (
            tempfile::tempdir().unwrap(),
            Url::of("s3://b/a").unwrap().unwrap(),
        );
        let (copy, bucket) = (WorkingCopy::new(cache.path(), &url), Bucket::in_memory(url));
        let _lock = copy.lock().unwrap();
        let mut index = Index {
            source: "one".to_owned(),
            ..Index::default()
        };
        let content = Content::new(5, twox_hash::XxHash3_64::oneshot(b"sound"));
        for name in [CONFIG, EVENTS, "logs/absent"] {
            let entry = Entry {
                content: content.clone(),
                staged: None,
            };
            index.files.insert(name.to_owned(), entry);
        }
        bucket.write(EVENTS, b"sound".to_vec()).await.unwrap();
        for next in ["wrong", "sound"] {
            let error = copy.restore(&bucket, &index).await.unwrap_err().to_string();
            assert!(
                error.starts_with("s3://b/a/config.toml is missing or damaged"),
                "{error}"
            );
            assert_eq!(copy.id(&index), None);
            bucket.write(CONFIG, next.into()).await.unwrap();
        }
        copy.restore(&bucket, &index).await.unwrap();
        assert_eq!(copy.id(&index).as_deref(), Some("one"));
    }

    #[test]
    fn a_run_is_set_aside_but_a_partial_download_is_not() {
        let cache = tempfile::tempdir().unwrap();
        let copy = WorkingCopy::new(cache.path(), &Url::of("s3://b/a").unwrap().unwrap());
        let write = |id, settings| {
            copy.lock().unwrap();
            fs::write(copy.copy.note(ID), id).unwrap();
            fs::write(copy.directory().join(CONFIG), settings).unwrap();
        };
        write("one", "not uploaded");
        let aside = copy.set_aside().unwrap().unwrap();
        copy.copy.clear().unwrap();
        write("", "downloaded");
        assert_eq!(copy.set_aside().unwrap(), None);
        assert_eq!(fs::read(aside.join(CONFIG)).unwrap(), b"not uploaded");
    }
}
