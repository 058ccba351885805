//! The objects of a run in a real bucket.

use std::time::{Duration, SystemTime};

use bucket::cache::Wanted;
use bucket::{Bucket, Error, Kind, Url, Version};
use rundir::journal::{EVENTS, is_well_formed};
use rundir::{CHECKSUMS, CONFIG, LOCK, METRICS, Role, SPLIT, is_result};

use crate::audit::{ObjectState, judge};
use crate::plan::holds_a_run;
use crate::protocol::{
    Body, Content, Entry, Files, INDEX, Index, LEASE, Listed, Listing, STAGED, Store,
};

const WITHOUT_INDEX: &str = "while no coordinator runs, and the other objects are used as they are";

/// What a bucket holds at a run's URL.
#[derive(Default)]
pub(crate) struct Found {
    pub(crate) index: Index,
    /// The version of the index and the time of its last write, unless the index was made up from a listing.
    pub(crate) stored: Option<(Version, SystemTime)>,
    /// The objects, unless the credentials allow no listing.
    pub(crate) objects: Option<Listing>,
}

/// Returns the files of a run that another program has uploaded.
fn files_of(objects: &Listing) -> Files {
    let is_file =
        |name: &&String| ![LOCK, INDEX].contains(&name.as_str()) && !name.starts_with(STAGED);
    let file = |name: &String| {
        let Listed { bytes, etag } = objects[name].clone();
        let checksum = etag;
        (name.clone(), Entry::new(Content { bytes, checksum }, None))
    };
    objects.keys().filter(is_file).map(file).collect()
}

/// Returns whether another program has copied a run, or a later state of the same run, over what `index` lists.
async fn is_replaced(bucket: &Bucket, index: &Index, objects: &Listing) -> Result<bool, Error> {
    let exists = |name: &str| objects.contains_key(name) && !index.removing.contains(name);
    let Some(committed) = index
        .files
        .get(EVENTS)
        .filter(|_| holds_a_run(&index.files))
    else {
        return Ok(!holds_a_run(&index.files) && exists(CONFIG) && exists(EVENTS));
    };
    let may_differ = |name: &str| {
        let verdict = index
            .files
            .get(name)
            .map(|entry| judge(name, entry, objects));
        exists(name) && verdict != Some(ObjectState::Sound)
    };
    if !may_differ(EVENTS) {
        return Ok(false);
    }
    let (journal, _) = bucket.read(EVENTS, None, None).await?;
    if !is_well_formed(&journal) {
        return Ok(false);
    }
    let start = journal.get(..committed.content.bytes as usize);
    if start.is_some_and(|start| Content::of(start) == committed.content) {
        return Ok(journal.len() as u64 > committed.content.bytes);
    }
    // Another run has other metrics too, whereas damage to the journal leaves them alone.
    if !may_differ(METRICS) {
        return Ok(false);
    }
    // A new ETag does not prove a change: on Azure, an object that is restored from a backup gets one too.
    let (metrics, _) = bucket.read(METRICS, None, None).await?;
    let entry = index.files.get(METRICS);
    Ok(entry.is_none_or(|entry| entry.content != Content::of(&metrics)))
}

impl Found {
    /// Reads the index and lists the objects. Those of a run that another program has uploaded count as they are.
    pub(crate) async fn read(bucket: &Bucket) -> Result<Self, Error> {
        Self::with_objects(bucket, Self::read_index(bucket).await?).await
    }

    /// Is like [`Found::read`], but returns `None` if there is no run, without listing what may be a large data set.
    pub(crate) async fn read_run(bucket: &Bucket) -> Result<Option<Self>, Error> {
        let found = Self::read_index(bucket).await?;
        if found.is_none() && bucket.find(CONFIG).await?.is_none() {
            return Ok(None);
        }
        Ok(Some(Self::with_objects(bucket, found).await?).filter(Self::has_run))
    }

    async fn with_objects(bucket: &Bucket, found: Option<Self>) -> Result<Self, Error> {
        let objects = match bucket.objects("").await {
            Err(error) if error.kind == Kind::Refused && found.is_some() => {
                return Ok(found.unwrap_or_default());
            }
            objects => objects?,
        };
        let mut found = found.unwrap_or_default();
        if found.stored.is_none() || is_replaced(bucket, &found.index, &objects).await? {
            // The objects may instead be the work of a coordinator that has written the index since it was read.
            let now = Self::read_index(bucket).await?.unwrap_or_default();
            if now.index == found.index {
                found.index.files = files_of(&objects);
                found.index.source.clear();
                found.index.former_sources.clear();
            } else {
                found = now;
            }
        }
        found.objects = Some(objects);
        Ok(found)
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
        Ok(Some(Self {
            index,
            stored,
            objects: None,
        }))
    }

    /// Returns whether the files are those of a run, whole or not. Other programs use some of these names too.
    pub(crate) fn has_run(&self) -> bool {
        let files = &self.index.files;
        let has = |names: [&str; 2]| names.iter().all(|name| files.contains_key(*name));
        match self.stored {
            Some(_) => holds_a_run(files),
            None if has([CONFIG, EVENTS]) => true,
            None => {
                files.keys().any(|name| is_result(name))
                    && (has([CONFIG, SPLIT]) || has([EVENTS, SPLIT]))
            }
        }
    }

    /// Returns whether a coordinator seems to be working on the run. This compares clocks, so it is only for display.
    pub(crate) fn is_active(&self) -> bool {
        let is_recent =
            |(_, written): &(_, SystemTime)| written.elapsed().unwrap_or_default() < LEASE;
        self.index.held && self.stored.as_ref().is_some_and(is_recent)
    }
}

/// Returns a file with the object that has its committed contents.
pub(crate) fn committed(name: &str, entry: &Entry) -> Wanted {
    Wanted {
        name: name.to_owned(),
        object: entry.object(name).to_owned(),
        bytes: entry.content.bytes,
        version: entry.content.checksum.clone(),
        checksum: entry.content.hash(),
        header_only: false,
    }
}

/// Returns a file with its altered `object`, if users may have edited that, or if a part is better than nothing.
pub(crate) fn as_it_is(name: &str, object: &Listed) -> Option<Wanted> {
    let is_kept = Role::of(name).is_editable() || Role::of(name) == Role::Log;
    is_kept.then(|| Wanted {
        name: name.to_owned(),
        object: name.to_owned(),
        bytes: object.bytes,
        version: object.etag.clone(),
        checksum: None,
        header_only: false,
    })
}

/// Returns the error for a file of the run at `url` whose object is not what the index says.
pub(crate) fn damaged(url: &Url, name: &str) -> Error {
    let message = format!(
        "{} is missing or damaged; restore it, run `coordinator upload` where the run trained last, or delete \
         {INDEX} and {CHECKSUMS} {WITHOUT_INDEX}",
        url.join(name)
    );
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

    async fn write(&self, name: &str, body: Body) -> Result<(), Error> {
        match body {
            Body::Bytes(bytes) => Bucket::write(self, name, bytes).await,
            Body::File(file) => self.write_file(name, &file).await,
        }
    }

    async fn copy(&self, from: &str, to: &str) -> Result<(), Error> {
        Bucket::copy(self, from, to).await
    }

    async fn delete(&self, name: &str) -> Result<(), Error> {
        Bucket::delete(self, name).await
    }

    async fn objects(&self, folder: &str) -> Result<Listing, Error> {
        let listed = |file: Wanted| {
            let (bytes, etag) = (file.bytes, file.version);
            (file.name, Listed { bytes, etag })
        };
        let objects = self.list(folder).await?.into_iter();
        Ok(objects.map(Wanted::from).map(listed).collect())
    }

    async fn sleep(&self, time: Duration) {
        tokio::time::sleep(time).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns whether a run counts as replaced after each of its objects was written again, with a new ETag.
    /// An empty text stands for a missing object.
    async fn is_replaced_by(journal: &str, metrics: &str) -> bool {
        let bucket = Bucket::in_memory(Url::of("s3://b/run").unwrap().unwrap());
        let mut index = Index::default();
        for (name, object) in [(CONFIG, "1\n"), (EVENTS, journal), (METRICS, metrics)] {
            let mut entry = Entry::new(Content::of(b"1\n"), None);
            entry.etag = Some("former".to_owned());
            index.files.insert(name.to_owned(), entry);
            if !object.is_empty() {
                bucket.write(name, object.into()).await.unwrap();
            }
        }
        let objects = bucket.objects("").await.unwrap();
        is_replaced(&bucket, &index, &objects).await.unwrap()
    }

    #[tokio::test]
    async fn the_contents_of_the_metrics_tell_another_run_from_a_damaged_journal() {
        assert!(!is_replaced_by("1\n", "1\n").await, "a restored run");
        assert!(!is_replaced_by("2\n", "1\n").await, "an edited journal");
        assert!(!is_replaced_by("2", "2\n").await, "a malformed journal");
        assert!(!is_replaced_by("2\n", "").await, "missing metrics");
        assert!(is_replaced_by("1\n2\n", "1\n").await, "a later state");
        assert!(is_replaced_by("2\n", "2\n").await, "another run");
    }
}
