//! Data sets in a bucket, which are read in place.
//!
//! [`mount`] lists the objects of a data set once. From then on, any thread of the process can use their URLs like the
//! paths of a read-only file system, through a [`Location`]. Names and sizes come from the listing. Bytes come from a
//! cache on disk, or from the store on the condition that the object is still the listed one. [`mount_objects`] adds
//! the objects elsewhere that a list of images names.
//!
//! A mount remembers a request that has failed for good, so that code which skips unreadable files cannot hide it: the
//! caller of that code asks [`Location::check`] afterwards.

mod blocks;
mod failure;
mod listing;
mod named;
mod reader;
mod selection;
#[cfg(test)]
mod tests;

use std::collections::HashSet;
use std::ffi::{OsStr, OsString};
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard};
use std::time::Duration;

use blocks::BlockCache;
use failure::LastFailure;
pub use listing::Entry;
use listing::Listing;
pub use reader::Reader;
use rustix::fs::{MemfdFlags, memfd_create};
use selection::Selection;

use crate::runtime::wait_for;
use crate::{Bucket, Error, Kind, Url};

/// The environment variable that leads a child process to the mounts of its parent.
pub const VARIABLE: &str = "FINETUNE_BUCKET_LISTINGS";

/// The time for which a worker waits for an unavailable store.
pub const PATIENCE: Duration = Duration::from_secs(600);

static MOUNTS: RwLock<Mounts> = RwLock::new(Mounts {
    all: Vec::new(),
    shared: None,
    limit: None,
    has_looked_up: false,
});

struct Mounts {
    all: Vec<Arc<Mount>>,
    /// A file in memory with all listings, for child processes.
    shared: Option<File>,
    /// The limit of the cache in MiB, as [`mount`] was last given it.
    limit: Option<u64>,
    /// Whether a list has named objects, even if none was found.
    has_looked_up: bool,
}

struct Mount {
    /// The objects below the folder of the listing.
    bucket: Bucket,
    listing: Listing,
    cache: BlockCache,
    failure: LastFailure,
}

fn mounts() -> RwLockReadGuard<'static, Mounts> {
    MOUNTS.read().unwrap_or_else(PoisonError::into_inner)
}

/// Lists those of `paths` that are URLs, unless this process or its parent already has. The cache in `cache_dir` gets
/// at most `limit` MiB, or else half of the free space.
pub fn mount(paths: &[&Path], cache_dir: &Path, limit: Option<u64>) -> Result<(), Error> {
    let urls = paths.iter().filter_map(|path| Url::of(path).transpose());
    let urls = urls.collect::<Result<Vec<_>, _>>()?;
    MOUNTS.write().unwrap_or_else(PoisonError::into_inner).limit = limit;
    if urls.is_empty() {
        return Ok(());
    }
    inherit_or_warn();
    let mut buckets = Vec::new();
    for url in urls {
        buckets.push(connect(url, &buckets)?);
    }
    mount_opened(buckets, cache_dir, limit)
}

/// The reason why [`mount_objects`] has failed.
#[derive(Debug)]
pub enum LookupError {
    /// There are no credentials for a store, or it does not answer.
    Unreachable(Error),
    Failed(Error),
}

impl From<LookupError> for Error {
    fn from((LookupError::Unreachable(error) | LookupError::Failed(error)): LookupError) -> Self {
        error
    }
}

/// Mounts the objects at those of `paths` that are URLs, in any buckets. An object that does not exist is left out.
pub fn mount_objects(
    paths: impl IntoIterator<Item = PathBuf>,
    cache_dir: &Path,
) -> Result<(), LookupError> {
    let locations = paths.into_iter().filter_map(|path| Location::of(&path));
    let mut urls = locations
        .filter_map(|location| Url::of(location.canonical()).ok()?)
        .peekable();
    if urls.peek().is_none() {
        return Ok(());
    }
    inherit_or_warn();
    let mut mounts = MOUNTS.write().unwrap_or_else(PoisonError::into_inner);
    mounts.has_looked_up = true;
    let mut wanted: Vec<(Url, HashSet<String>)> = Vec::new();
    for mut url in urls {
        if url.key.is_empty() || mounts.listings().any(|listing| listing.covers(&url)) {
            continue;
        }
        let key = std::mem::take(&mut url.key);
        match wanted.iter_mut().find(|(bucket, _)| *bucket == url) {
            Some((_, keys)) => drop(keys.insert(key)),
            None => wanted.push((url, HashSet::from([key]))),
        }
    }
    let open = Vec::from_iter(mounts.all.iter().map(|mount| mount.bucket.clone()));
    let mut found = Vec::new();
    for (url, keys) in wanted {
        let bucket = connect(url.clone(), &open).map_err(LookupError::Unreachable)?;
        let objects = wait_for(named::find(bucket.clone(), keys));
        let objects = objects.map_err(|error| match error.kind {
            Kind::Unavailable if !bucket.has_answered(&error) => LookupError::Unreachable(error),
            _ => LookupError::Failed(error),
        })?;
        let listing = Listing {
            is_partial: true,
            ..Listing::new(url, objects)
        };
        found.extend((!listing.objects.is_empty()).then_some((bucket, listing)));
    }
    let limit = mounts.limit;
    (mounts.add_new(found, cache_dir, limit)).map_err(LookupError::Failed)
}

/// Is like [`mount`], for the URLs of buckets that are already open.
pub fn mount_opened(
    buckets: Vec<Bucket>,
    cache_dir: &Path,
    limit: Option<u64>,
) -> Result<(), Error> {
    let mut mounts = MOUNTS.write().unwrap_or_else(PoisonError::into_inner);
    let mut found = Vec::new();
    for bucket in buckets {
        let url = bucket.url().clone();
        let selection = Selection::of(&url);
        let is_same =
            |listing: &Listing| !listing.is_partial && Selection::of(&listing.url) == selection;
        let new = found.iter().map(|(_, listing)| listing);
        if !mounts.listings().chain(new).any(is_same) {
            let folder = bucket.at(selection.folder);
            found.push((folder.clone(), list(folder, url)?));
        }
    }
    mounts.add_new(found, cache_dir, limit)
}

fn connect(url: Url, open: &[Bucket]) -> Result<Bucket, Error> {
    match open.iter().find(|other| other.url().is_in_bucket_of(&url)) {
        Some(other) => Ok(other.at(url)),
        None => wait_for(async move { Bucket::open(&url).await }),
    }
}

fn list(folder: Bucket, url: Url) -> Result<Listing, Error> {
    let selection = Selection::of(&url);
    let objects = wait_for(async move { selection.list(&folder).await })?;
    if objects.is_empty() {
        let message = format!("there are no objects at {url}");
        return Err(Error::new(Kind::NotFound, message));
    }
    Ok(Listing::new(url, objects))
}

impl Mounts {
    fn listings(&self) -> impl Iterator<Item = &Listing> {
        self.all.iter().map(|mount| &mount.listing)
    }

    /// Adds listings that this process has made, gives them room in the cache, and shares them with child processes.
    fn add_new(
        &mut self,
        found: Vec<(Bucket, Listing)>,
        cache_dir: &Path,
        limit: Option<u64>,
    ) -> Result<(), Error> {
        if found.is_empty() {
            return Ok(());
        }
        let (folders, mut listings): (Vec<_>, Vec<_>) = found.into_iter().unzip();
        let cache = BlockCache::in_cache_dir(cache_dir);
        let earlier = Vec::from_iter(self.listings());
        let limit = limit.map(|mebibytes| mebibytes.saturating_mul(1 << 20));
        let planned = cache.plan(&earlier, &mut listings, limit);
        planned.map_err(Error::of_cache(cache.folder()))?;
        for (bucket, listing) in folders.into_iter().zip(listings) {
            self.share(&listing).map_err(Error::local(cache_dir))?;
            self.add(bucket, listing, cache.clone());
        }
        Ok(())
    }

    fn add(&mut self, bucket: Bucket, listing: Listing, cache: BlockCache) {
        self.all.push(Arc::new(Mount {
            bucket,
            listing,
            cache,
            failure: LastFailure::default(),
        }));
    }

    fn share(&mut self, listing: &Listing) -> io::Result<()> {
        let file = match self.shared.take() {
            Some(file) => file,
            None => memfd_create("finetune-listings", MemfdFlags::CLOEXEC)?.into(),
        };
        let file = self.shared.insert(file);
        file.write_all(listing.to_text().as_bytes())
    }
}

/// Prepares the environment of a worker process. If this process has mounted data, the worker gets the same listings,
/// and keeps the credentials with which to read the objects. Otherwise it needs none.
pub fn pass_on(command: &mut Command) {
    let mounts = mounts();
    let Some((file, mount)) = mounts.shared.as_ref().zip(mounts.all.first()) else {
        // A worker repeats a lookup that found nothing, and must get the same answer.
        if !mounts.has_looked_up {
            crate::withhold_credentials(command);
        }
        return;
    };
    let (process, descriptor) = (std::process::id(), file.as_raw_fd());
    let mut value = OsString::from(format!("/proc/{process}/fd/{descriptor}:"));
    value.push(mount.cache.folder());
    command.env(VARIABLE, value);
}

/// Mounts what the parent process has passed on, without a request.
pub fn inherit() -> Result<(), Error> {
    let mut mounts = MOUNTS.write().unwrap_or_else(PoisonError::into_inner);
    let Some(value) = std::env::var_os(VARIABLE).filter(|_| mounts.all.is_empty()) else {
        return Ok(());
    };
    let invalid = || Error::new(Kind::Invalid, format!("{VARIABLE} names no listings"));
    let mut paths = value.as_bytes().splitn(2, |byte| *byte == b':');
    let mut path = || Some(PathBuf::from(OsStr::from_bytes(paths.next()?)));
    let (file, cache) = path().zip(path()).ok_or_else(invalid)?;
    let text = fs::read_to_string(&file).map_err(Error::local(&file))?;
    let mut buckets = Vec::new();
    for listing in Listing::all_in(&text).ok_or_else(invalid)? {
        let bucket = connect(listing.folder.clone(), &buckets)?;
        buckets.push(bucket.clone());
        mounts.add(bucket, listing, BlockCache::new(cache.clone()));
    }
    Ok(())
}

fn inherit_or_warn() {
    if let Err(error) = inherit() {
        tracing::warn!("{error}; the data is listed again");
    }
}

/// Returns whether this process has mounted any data.
pub fn is_mounted() -> bool {
    !mounts().all.is_empty()
}

/// A path in a bucket. Nothing exists there unless it has been mounted.
pub struct Location(Url);

impl Location {
    /// Parses a path such as `s3://bucket/key`. Returns `None` if it is a local path instead.
    pub fn of(path: &Path) -> Option<Self> {
        Url::resolve(path).map(Self)
    }

    /// Returns the path without `.` and `..`.
    pub fn canonical(&self) -> PathBuf {
        self.0.to_string().into()
    }

    pub fn entry(&self) -> Option<Entry> {
        mounts()
            .listings()
            .find_map(|listing| listing.entry(&self.0))
    }

    /// Returns the names directly below this folder in bytewise order.
    pub fn children(&self) -> Vec<(String, Entry)> {
        let mounts = mounts();
        let children = mounts.listings().map(|listing| listing.children(&self.0));
        let mut children = Vec::from_iter(children.flatten());
        children.sort_by(|(one, _), (other, _)| one.cmp(other));
        children.dedup_by(|(one, _), (other, _)| one == other);
        children
    }

    /// Returns a note about the keys that were skipped when this path was mounted.
    pub fn note(&self) -> Option<String> {
        let (mounts, selection) = (mounts(), Selection::of(&self.0));
        let mut noted = mounts.listings().filter(|listing| !listing.note.is_empty());
        let own = noted.find(|listing| Selection::of(&listing.url) == selection);
        own.map(|listing| listing.note.clone())
    }

    /// Opens the object here, without a request.
    pub fn open(&self) -> Option<Reader> {
        let open = |mount: &Arc<Mount>| {
            let position = mount.listing.position(&self.0)?;
            Some(Reader::new(Arc::clone(mount), position))
        };
        mounts().all.iter().find_map(open)
    }

    /// Fails if an object in the same bucket could not be read.
    pub fn check(&self) -> Result<(), Error> {
        let mounts = mounts();
        let is_near = |mount: &&Arc<Mount>| mount.listing.folder.is_in_bucket_of(&self.0);
        let mut near = mounts.all.iter().filter(is_near);
        let failure = near.find_map(|mount| mount.failure.get());
        failure.map_or(Ok(()), Err)
    }
}
