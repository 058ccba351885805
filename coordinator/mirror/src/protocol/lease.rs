//! The right to write the index. Its holder renews it by writing. Another coordinator takes it over once it has seen
//! no write for [`LEASE`], which it measures itself, so clocks need not agree.

use std::convert::Infallible;
use std::time::Duration;

use bucket::{Error, Kind, Version};
use futures_util::future::join;
use futures_util::lock::Mutex;

use super::{Index, Listing, Store};

pub(crate) const LEASE: Duration = Duration::from_secs(15);
const RENEWAL: Duration = Duration::from_secs(3);
const POLL: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(crate) enum LeaseError {
    Store(Error),
    /// Another writer has the lease.
    Taken,
    /// The store ignores or rejects the conditions of writes.
    Unconditional,
}

impl From<Error> for LeaseError {
    fn from(error: Error) -> Self {
        Self::Store(error)
    }
}

pub(crate) struct Claim {
    /// A random id, which also names the local directory if that has to be restored.
    pub(crate) writer: String,
    /// The id of the local directory, if there is one. The caller has its lock, so its former writer is dead.
    pub(crate) source: Option<String>,
    /// Whether that directory may be a clone from an image of the disk, whose original is alive. The signs are a
    /// shorter journal than the bucket's, and an index that has just changed.
    pub(crate) may_be_clone: bool,
}

impl Claim {
    /// Returns whether the local directory is one that `index` copies, and so had that state or a later one.
    pub(crate) fn continues(&self, index: &Index) -> bool {
        let is_source = |id: &String| *id == index.source || index.former_sources.contains(id);
        self.source.as_ref().is_some_and(is_source)
    }

    pub(crate) fn must_wait_for(&self, index: &Index) -> bool {
        index.held && (self.source.as_ref() != Some(&index.source) || self.may_be_clone)
    }
}

pub(crate) struct Lease<'a, S> {
    pub(super) store: &'a S,
    /// The index as it was last seen. The lock is held during a write.
    seen: Mutex<(Index, Version)>,
}

impl<'a, S: Store> Lease<'a, S> {
    /// Takes the lease on the index that the caller has read as `index` and `version`. Without a version, it creates
    /// the index. Any change of the index meanwhile is [`LeaseError::Taken`].
    pub(crate) async fn acquire(
        store: &'a S,
        claim: &Claim,
        index: Index,
        version: Option<Version>,
    ) -> Result<Self, LeaseError> {
        let mut waited = Duration::ZERO;
        while claim.must_wait_for(&index) && waited < LEASE {
            store.sleep(POLL).await;
            waited += POLL;
            match store.read_index().await? {
                Some((now, _))
                    if (now.revision, &now.writer) == (index.revision, &index.writer) => {}
                _ => return Err(LeaseError::Taken),
            }
        }
        let source = claim.source.as_ref().filter(|_| claim.continues(&index));
        let index = index.taken_by(&claim.writer, source.unwrap_or(&claim.writer));
        let version = match store.write_index(&index, version.as_ref()).await {
            Ok(version) => version,
            Err(error) if error.kind == Kind::Unsupported => return Err(LeaseError::Unconditional),
            Err(error) => match store.read_index().await? {
                Some((found, version)) if found == index => version,
                _ if error.kind == Kind::Conflict => return Err(LeaseError::Taken),
                _ => return Err(error.into()),
            },
        };
        check_conditions(store, &index).await?;
        let seen = Mutex::new((index, version));
        Ok(Self { store, seen })
    }

    pub(crate) async fn index(&self) -> Index {
        self.seen.lock().await.0.clone()
    }

    /// Applies `change`, which must be idempotent, and returns the index that is then in the store.
    pub(super) async fn update(&self, change: impl Fn(&mut Index)) -> Result<Index, LeaseError> {
        let mut seen = self.seen.lock().await;
        loop {
            let mut next = seen.0.clone();
            change(&mut next);
            next.revision += 1;
            let conflict = match self.store.write_index(&next, Some(&seen.1)).await {
                Ok(version) => {
                    *seen = (next.clone(), version);
                    return Ok(next);
                }
                Err(error) if error.kind == Kind::Conflict => error,
                Err(error) => return Err(error.into()),
            };
            // The conflict may be with a write of this writer whose reply was lost.
            let found = self.store.read_index().await?;
            let found = found.filter(|(index, _)| index.writer == next.writer);
            let found = found.ok_or(LeaseError::Taken)?;
            if found.1 == seen.1 {
                return Err(conflict.into());
            }
            *seen = found;
            if seen.0 == next {
                return Ok(next);
            }
        }
    }

    /// Renews the lease until it is lost. An outage only delays the renewal.
    pub(crate) async fn keep(&self) -> Result<Infallible, LeaseError> {
        loop {
            self.store.sleep(RENEWAL).await;
            if let Err(LeaseError::Taken) = self.update(|_| {}).await {
                return Err(LeaseError::Taken);
            }
        }
    }

    /// Records the ETags of objects whose contents have been verified.
    pub(crate) async fn confirm(&self, objects: &Listing) -> Result<(), LeaseError> {
        let confirm = |index: &mut Index| {
            for (name, object) in objects {
                if let Some(entry) = index.files.get_mut(name) {
                    entry.etag = Some(object.etag.clone());
                }
            }
        };
        self.update(confirm).await.map(drop)
    }

    /// Gives up the lease without copying anything.
    pub(crate) async fn release(&self) -> Result<(), LeaseError> {
        self.update(|index| index.held = false).await.map(drop)
    }
}

/// Writes the existing `index` under both kinds of condition, each of which is false.
async fn check_conditions(store: &impl Store, index: &Index) -> Result<(), LeaseError> {
    let never = Version {
        etag: Some(format!("\"{:032}\"", 0)),
        generation: Some("1".to_owned()),
    };
    let writes = join(
        store.write_index(index, None),
        store.write_index(index, Some(&never)),
    );
    for written in <[_; 2]>::from(writes.await) {
        match written {
            Err(error) if error.kind == Kind::Conflict => {}
            Err(error) if error.kind != Kind::Unsupported => return Err(error.into()),
            _ => return Err(LeaseError::Unconditional),
        }
    }
    Ok(())
}
