//! The objects of a run in a real bucket.

use std::time::{Duration, SystemTime};

use bucket::cache::Wanted;
use bucket::{Bucket, Error, Kind, Version};
use rundir::journal::EVENTS;
use rundir::{CONFIG, LOCK};

use crate::protocol::{Content, Entry, INDEX, Index, LEASE, STAGED, Store};

const WITHOUT_INDEX: &str = "while no coordinator runs, and the other objects are used as they are";

/// What a bucket holds at a run's URL.
pub(crate) struct Found {
    pub(crate) index: Index,
    /// The version of the index and the time of its last write, unless the index was made up from a listing.
    pub(crate) stored: Option<(Version, SystemTime)>,
}

impl Found {
    /// Reads the index. Without one, it lists the objects, because another program may have uploaded a run.
    pub(crate) async fn read(bucket: &Bucket) -> Result<Self, Error> {
        if let Some(found) = Self::read_index(bucket).await? {
            return Ok(found);
        }
        let mut index = Index::default();
        for file in bucket.list("").await?.into_iter().map(Wanted::from) {
            if file.name == INDEX {
                // A coordinator has started in the meantime.
                return Ok(Self::read_index(bucket).await?.unwrap_or(Self {
                    index,
                    stored: None,
                }));
            }
            let content = Content {
                bytes: file.bytes,
                checksum: file.version,
            };
            index.files.insert(
                file.name,
                Entry {
                    content,
                    staged: None,
                },
            );
        }
        index
            .files
            .retain(|name, _| name != LOCK && !name.starts_with(STAGED));
        Ok(Self {
            index,
            stored: None,
        })
    }

    /// Is like [`Found::read`], but returns `None` if there is no run, without listing what may be a large data set.
    pub(crate) async fn read_run(bucket: &Bucket) -> Result<Option<Self>, Error> {
        let found = match Self::read_index(bucket).await? {
            None if bucket.find(CONFIG).await?.is_some() => Some(Self::read(bucket).await?),
            found => found,
        };
        Ok(found.filter(Self::has_run))
    }

    async fn read_index(bucket: &Bucket) -> Result<Option<Self>, Error> {
        let (bytes, object) = match bucket.read(INDEX, None, None).await {
            Err(error) if error.kind == Kind::NotFound => return Ok(None),
            read => read?,
        };
        let index = serde_json::from_slice(&bytes).map_err(|error| {
            let (url, advice) = (bucket.url().join(INDEX), WITHOUT_INDEX);
            Error::new(
                Kind::Refused,
                format!("{url} is damaged: {error}; delete it {advice}"),
            )
        })?;
        let stored = Some((object.version, object.modified));
        Ok(Some(Self { index, stored }))
    }

    /// Returns whether the files are those of a run. Many other programs have a `config.toml` too.
    pub(crate) fn has_run(&self) -> bool {
        [CONFIG, EVENTS]
            .iter()
            .all(|name| self.index.files.contains_key(*name))
    }

    /// Returns whether a coordinator seems to be working on the run. This compares clocks, so it is only for display.
    pub(crate) fn is_active(&self) -> bool {
        let is_recent =
            |(_, written): &(_, SystemTime)| written.elapsed().unwrap_or_default() < LEASE;
        self.index.held && self.stored.as_ref().is_some_and(is_recent)
    }
}

/// Returns the files of the run, each with the object that has its committed contents.
pub(crate) fn committed_files(index: &Index) -> impl Iterator<Item = Wanted> {
    index.files.iter().map(|(name, entry)| Wanted {
        name: name.clone(),
        object: entry.staged.as_ref().unwrap_or(name).clone(),
        bytes: entry.content.bytes,
        version: entry.content.checksum.clone(),
        checksum: entry.content.hash(),
        header_only: false,
    })
}

/// Returns the error for a file whose object is not what the index says.
pub(crate) fn damaged(bucket: &Bucket, file: &Wanted) -> Error {
    let url = bucket.url().join(&file.object);
    let message =
        format!("{url} is missing or damaged; restore it, or delete {INDEX} {WITHOUT_INDEX}");
    Error::new(Kind::Refused, message)
}

impl Store for Bucket {
    async fn read_index(&self) -> Result<Option<(Index, Version)>, Error> {
        let found = Found::read_index(self).await?;
        Ok(found.and_then(|found| Some((found.index, found.stored?.0))))
    }

    async fn write_index(
        &self,
        index: &Index,
        expected: Option<&Version>,
    ) -> Result<Version, Error> {
        let bytes = serde_json::to_vec(index).map_err(|error| Error::new(Kind::Local, error))?;
        self.write_if(INDEX, bytes, expected).await
    }

    async fn write(&self, name: &str, bytes: Vec<u8>) -> Result<(), Error> {
        Bucket::write(self, name, bytes).await
    }

    async fn copy(&self, from: &str, to: &str) -> Result<(), Error> {
        Bucket::copy(self, from, to).await
    }

    async fn delete(&self, name: &str) -> Result<(), Error> {
        Bucket::delete(self, name).await
    }

    async fn staged(&self) -> Result<Vec<String>, Error> {
        let objects = self.list(STAGED).await?;
        Ok(objects.into_iter().map(|object| object.name).collect())
    }

    async fn sleep(&self, time: Duration) {
        tokio::time::sleep(time).await;
    }
}
