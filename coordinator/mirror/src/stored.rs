//! The copies of runs and files in a cache directory, and what would be lost with them.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use atomic_file::is_partial;
use bucket::cache::{LocalCopy, checksum_of};
use bucket::{Bucket, Error, Url, block_on};
use rundir::LOCK;

use crate::audit::{ObjectState, judge};
use crate::protocol::Content;
use crate::store::Found;
use crate::working_copy::{ID, REPLACED, WORK};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    /// A run has worked in it.
    Work,
    /// It is a former working copy that a restore has set aside.
    Backup,
    /// A command that only reads has downloaded it.
    Read,
}

#[derive(Debug)]
pub struct StoredCopy {
    copy: LocalCopy,
    pub purpose: Purpose,
}

impl StoredCopy {
    /// Returns the copy in `folder`, if that holds one.
    pub fn at(folder: &Path) -> Option<Self> {
        let name = folder.file_name()?.to_str()?;
        let purpose = match name.split_once('.') {
            None if name == WORK => Purpose::Work,
            None => Purpose::Read,
            Some((WORK, extension)) if extension.starts_with(REPLACED) => Purpose::Backup,
            Some(_) => return None,
        };
        LocalCopy::at(folder).map(|copy| Self { copy, purpose })
    }

    pub fn url(&self) -> &Url {
        self.copy.url()
    }

    /// Returns the file whose lock a command holds while it writes to the copy.
    pub fn lock_file(&self) -> PathBuf {
        self.copy.note("lock")
    }

    /// Returns one of the copy's `files` that only this machine may have. For a run that has worked here, the bucket is
    /// asked, because it may have lost what was uploaded.
    pub fn only_here(&self, files: &[PathBuf]) -> Result<Option<PathBuf>, Error> {
        let files = Vec::from_iter(files.iter().filter(|file| self.matters(file)));
        if self.purpose == Purpose::Read || files.is_empty() {
            let versions = self.copy.versions();
            let is_downloaded =
                |file: &Path| (self.name_of(file)).is_some_and(|name| versions.contains_key(name));
            return Ok(files.into_iter().find(|file| !is_downloaded(file)).cloned());
        }
        block_on(async || {
            let bucket = Bucket::open(self.url()).await?;
            bucket.stop_waiting();
            self.lacking_in(&bucket, &files).await
        })
    }

    /// Removes the copy. The caller holds its lock.
    pub fn remove(&self) -> io::Result<()> {
        if self.purpose == Purpose::Backup {
            // Its notes would be those of the working copy.
            return fs::remove_dir_all(self.copy.folder());
        }
        // What an interruption leaves without an id is never uploaded, and the next run replaces it.
        match fs::remove_file(self.copy.note(ID)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => self.copy.remove(),
        }
    }

    /// Returns the name that `file` has in the bucket.
    fn name_of<'a>(&self, file: &'a Path) -> Option<&'a str> {
        let directory = match self.purpose {
            Purpose::Backup => self.copy.folder().to_owned(),
            _ => self.copy.directory(),
        };
        file.strip_prefix(directory).ok()?.to_str()
    }

    /// Returns whether `file` is neither a lock nor the leftover of an interrupted write.
    fn matters(&self, file: &Path) -> bool {
        let is_scratch = |name: &str| name == LOCK || name.split('/').any(is_partial);
        !self.copy.is_partial(file) && !self.name_of(file).is_some_and(is_scratch)
    }

    /// Returns one of `files` for which `bucket` has no sound object with the same contents.
    async fn lacking_in(
        &self,
        bucket: &Bucket,
        files: &[&PathBuf],
    ) -> Result<Option<PathBuf>, Error> {
        let found = Found::read_run(bucket).await?.unwrap_or_default();
        let objects = found.objects.unwrap_or_default();
        for &file in files {
            let uploaded = self.name_of(file).and_then(|name| {
                let entry = found.index.files.get(name)?;
                (judge(name, entry, &objects) == ObjectState::Sound).then_some(&entry.content)
            });
            match uploaded {
                Some(content) if *content == content_of(file).map_err(Error::local(file))? => {}
                _ => return Ok(Some(file.clone())),
            }
        }
        Ok(None)
    }
}

fn content_of(path: &Path) -> io::Result<Content> {
    let file = File::open(path)?;
    let bytes = file.metadata()?.len();
    Ok(Content::new(bytes, checksum_of(&file, bytes)?))
}

#[cfg(test)]
mod tests {
    use rundir::{BEST_WEIGHTS, CONFIG};

    use super::*;
    use crate::protocol::{Entry, Index, Store};

    #[tokio::test]
    async fn a_file_is_only_here_unless_the_bucket_has_its_contents() {
        let cache = tempfile::tempdir().unwrap();
        let bucket = Bucket::in_memory(Url::of("s3://b/a").unwrap().unwrap());
        let local = LocalCopy::new(cache.path(), bucket.url(), WORK);
        local.create().unwrap();
        let copy = StoredCopy::at(local.folder()).unwrap();
        let [config, weights, own] =
            [CONFIG, BEST_WEIGHTS, "notes.txt"].map(|name| local.directory().join(name));
        let mut index = Index::default();
        for name in [CONFIG, BEST_WEIGHTS] {
            fs::write(local.directory().join(name), "one").unwrap();
            bucket.write(name, b"one".to_vec()).await.unwrap();
            let entry = Entry {
                etag: bucket.find(name).await.unwrap().unwrap().version.etag,
                ..Entry::new(Content::of(b"one"), None)
            };
            index.files.insert(name.to_owned(), entry);
        }
        let lacking = async |file| copy.lacking_in(&bucket, &[&config, file]).await.unwrap();
        // Objects do not count before the index has committed them.
        assert_eq!(lacking(&weights).await.as_ref(), Some(&config));
        bucket.write_index(&index, None).await.unwrap();
        assert_eq!(lacking(&weights).await, None);
        assert_eq!(lacking(&own).await.as_ref(), Some(&own));

        fs::write(&weights, "two").unwrap();
        assert_eq!(lacking(&weights).await.as_ref(), Some(&weights));
        fs::write(&weights, "one").unwrap();
        bucket.delete(BEST_WEIGHTS).await.unwrap();
        assert_eq!(lacking(&weights).await.as_ref(), Some(&weights));

        fs::write(local.note(ID), "id").unwrap();
        copy.remove().unwrap();
        assert_eq!(cache.path().join("buckets").read_dir().unwrap().count(), 0);
    }
}
