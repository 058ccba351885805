//! Copies snapshots of a run to the store.

use std::cell::RefCell;
use std::collections::BTreeMap;

use bucket::Error;
use futures_util::{StreamExt, stream};
use rundir::CONFIG;
use rundir::checkpoints::{LATEST, MANIFEST};

use super::{Body, Content, Entry, Files, Index, Lease, LeaseError, Listing, STAGED, Store};

const AT_ONCE: usize = 16;

/// The files of a run at one moment.
pub(crate) trait Snapshot {
    fn files(&self) -> &BTreeMap<String, Content>;
    /// Returns whether the object of a file cannot be trusted, whatever the index says.
    fn must_upload(&self, name: &str) -> bool;
    fn body(&self, name: &str) -> Result<Body, Error>;
}

pub(crate) enum Milestone {
    /// The files are uploaded, and only short requests remain.
    Staged,
    /// A coordinator would restore the snapshot.
    Committed,
    /// Other programs find it too, under the files' own names.
    Published,
}

pub(crate) struct Writer<'a, S> {
    lease: &'a Lease<'a, S>,
    serial: u64,
    /// The files that are staged and not committed yet, so that a repeated attempt skips them.
    uploaded: Files,
    /// Whether the last commit is published, and no other staged object is left.
    is_tidy: bool,
}

/// Returns whether a file declares others complete, and is therefore published after them and removed before them.
fn comes_last(name: &str) -> bool {
    let last = name.rsplit('/').next();
    last.is_some_and(|last| [MANIFEST, LATEST, CONFIG].contains(&last))
}

/// Performs all `requests`, even if one fails, so that none is still under way afterwards.
async fn all(
    requests: impl Iterator<Item: Future<Output = Result<(), Error>>>,
) -> Result<(), Error> {
    let results = stream::iter(requests).buffer_unordered(AT_ONCE);
    results.collect::<Vec<_>>().await.into_iter().collect()
}

impl<'a, S: Store> Writer<'a, S> {
    pub(crate) fn new(lease: &'a Lease<'a, S>) -> Self {
        Self {
            lease,
            serial: 0,
            uploaded: Files::new(),
            is_tidy: false,
        }
    }

    /// Makes `snapshot` the state of the run, all at once, and reports each milestone to `reached`. After the `last`
    /// snapshot, it releases the lease. After an error, the next call may bring a newer snapshot.
    pub(crate) async fn mirror(
        &mut self,
        snapshot: &impl Snapshot,
        last: bool,
        reached: impl Fn(Milestone),
    ) -> Result<(), LeaseError> {
        let store = self.lease.store;
        let was_tidy = std::mem::take(&mut self.is_tidy);
        let files = self.stage(snapshot).await?;
        reached(Milestone::Staged);
        let index = self.lease.update(|index| index.commit(&files)).await?;
        self.uploaded.clear();
        reached(Milestone::Committed);
        if !was_tidy {
            // This takes the source from any copy that a former writer may still request.
            self.sweep(&index, &store.objects(STAGED).await?).await?;
        }
        self.publish(&index).await?;
        reached(Milestone::Published);
        let objects = store.objects("").await?;
        let settle = |index: &mut Index| {
            index.settle(&objects);
            index.held = !last;
        };
        let index = self.lease.update(settle).await?;
        self.sweep(&index, &objects).await?;
        self.is_tidy = true;
        Ok(())
    }

    /// Uploads the files that the store lacks, and returns the entries of all.
    async fn stage(&mut self, snapshot: &impl Snapshot) -> Result<Files, Error> {
        let index = self.lease.index().await;
        let (mut files, mut missing) = (Files::new(), Vec::new());
        for (name, content) in snapshot.files() {
            let committed = index.files.get(name);
            let committed = committed.filter(|_| !snapshot.must_upload(name));
            let mut known = committed.into_iter().chain(self.uploaded.get(name));
            if let Some(entry) = known.find(|entry| entry.content == *content) {
                files.insert(name.clone(), entry.clone());
            } else {
                self.serial += 1;
                missing.push((name, content, index.staged_name(self.serial)));
            }
        }
        let (store, uploaded) = (self.lease.store, &RefCell::new(&mut self.uploaded));
        all(missing
            .iter()
            .map(|&(name, content, ref staged)| async move {
                store.write(staged, snapshot.body(name)?).await?;
                let entry = Entry::new(content.clone(), Some(staged.clone()));
                uploaded.borrow_mut().insert(name.clone(), entry);
                Ok(())
            }))
        .await?;
        let entry = |(name, ..): &(&String, _, _)| {
            Some(((*name).clone(), self.uploaded.get(*name)?.clone()))
        };
        files.extend(missing.iter().filter_map(entry));
        Ok(files)
    }

    /// Makes the objects with the files' own names an ordinary run directory, for other programs.
    async fn publish(&self, index: &Index) -> Result<(), Error> {
        let store = self.lease.store;
        for last in [false, true] {
            let files = index
                .files
                .iter()
                .filter(|(name, _)| comes_last(name) == last);
            all(files.filter_map(|(name, entry)| Some(store.copy(entry.staged.as_ref()?, name))))
                .await?;
        }
        for last in [true, false] {
            let names = index
                .removing
                .iter()
                .filter(|name| comes_last(name) == last);
            all(names.map(|name| store.delete(name))).await?;
        }
        Ok(())
    }

    /// Deletes the staged `objects` that `index` does not need, which the store must have just confirmed.
    async fn sweep(&self, index: &Index, objects: &Listing) -> Result<(), Error> {
        let store = self.lease.store;
        all(index
            .garbage(objects)
            .into_iter()
            .map(|name| store.delete(name)))
        .await
    }
}
