//! The requests to a bucket.
//!
//! Each is retried for a few seconds. Reads, listings and conditional writes also [wait](crate::patience) for a store
//! that throttles them or has stopped answering. Other outages are left to the caller.

mod files;

use std::collections::{BTreeSet, HashSet};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};

use bytes::Bytes;
pub use files::LocalFile;
use object_store::list::PaginatedListOptions;
use object_store::path::Path as Key;
use object_store::{
    GetOptions, ListResult, ObjectMeta, ObjectStoreExt, PutMode, PutPayload, UpdateVersion,
};
use tokio::time::{Instant, sleep};

use crate::connection::{Client, Connection};
use crate::error::Hint;
use crate::patience::{PATIENCE, Patience};
use crate::transport::CopyState;
use crate::url::{Service, is_plain};
use crate::variables::{self, Variables};
use crate::{Error, Kind, Url};

/// The pause between two looks at a copy that the store is still working on.
const COPY_POLL: Duration = Duration::from_millis(500);

static OPENED: AtomicBool = AtomicBool::new(false);

pub(crate) fn was_opened() -> bool {
    OPENED.load(Ordering::Relaxed)
}

/// Identifies the contents of an object. Google's conditions take the generation, and the others the ETag.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Version {
    pub etag: Option<String>,
    pub generation: Option<String>,
}

#[derive(Debug, Clone)]
pub struct Object {
    /// The key below the URL of the [`Bucket`].
    pub name: String,
    pub bytes: u64,
    pub version: Version,
    pub modified: SystemTime,
}

impl Object {
    fn new(name: &str, meta: &ObjectMeta) -> Self {
        Self {
            name: name.to_owned(),
            bytes: meta.size,
            version: Version {
                etag: meta.e_tag.clone(),
                generation: meta.version.clone(),
            },
            modified: meta.last_modified.into(),
        }
    }
}

/// The objects below a URL. All names are relative to it, and none leads out of it.
#[derive(Clone)]
pub struct Bucket {
    connection: Arc<Connection>,
    patience: Arc<Patience>,
    url: Url,
}

impl Bucket {
    /// Finds the credentials for `url`, without a request to the bucket itself.
    pub async fn open(url: &Url) -> Result<Self, Error> {
        OPENED.store(true, Ordering::Relaxed);
        Self::open_with(url, &variables::of_process()).await
    }

    pub(crate) async fn open_with(url: &Url, variables: &Variables) -> Result<Self, Error> {
        let connection = Connection::open(url, variables).await?;
        Ok(Self::new(connection, url.clone()))
    }

    fn new(connection: Connection, url: Url) -> Self {
        Self {
            connection: Arc::new(connection),
            patience: Arc::default(),
            url,
        }
    }

    /// Returns an empty store in memory, for tests.
    pub fn in_memory(url: Url) -> Self {
        Self::new(Connection::in_memory(), url)
    }

    /// Makes requests fail after a few seconds of an outage, for a caller that from now on repeats them itself. It
    /// holds for all clones, but not for downloads.
    pub fn stop_waiting(&self) {
        self.patience.end();
    }

    pub(crate) fn has_answered(&self, outage: &Error) -> bool {
        self.patience.has_answered(outage)
    }

    pub fn url(&self) -> &Url {
        &self.url
    }

    /// Returns the objects below `url`, which must be in the same bucket.
    pub fn at(&self, url: Url) -> Self {
        Self {
            url,
            ..self.clone()
        }
    }

    fn key(&self, name: &str) -> Result<Key, Error> {
        let key = Key::parse(self.url.join(name).key).ok();
        let key = key.filter(|_| name.is_empty() || is_plain(name));
        key.ok_or_else(|| {
            Error::new(
                Kind::Refused,
                format!("{name:?} is not a file of {}", self.url),
            )
        })
    }

    /// Sends a request that concerns the object `name`.
    async fn send<T, F>(&self, name: &str, request: impl Fn(Client) -> F) -> Result<T, Error>
    where
        F: Future<Output = object_store::Result<T>>,
    {
        let result = self.connection.send(request).await;
        self.patience.observe(&result);
        result.map_err(|error| match error.kind {
            Kind::NotFound | Kind::Conflict => error.at(&self.url.join(name)),
            _ => error.at(&self.url),
        })
    }

    async fn send_patiently<T, F>(
        &self,
        name: &str,
        request: impl Fn(Client) -> F,
    ) -> Result<T, Error>
    where
        F: Future<Output = object_store::Result<T>>,
    {
        self.patience.wait_out(|| self.send(name, &request)).await
    }

    /// Reads an object, or the part of it that lies in `range`. With a `version`, a change is a conflict.
    pub async fn read(
        &self,
        name: &str,
        range: Option<Range<u64>>,
        version: Option<&Version>,
    ) -> Result<(Bytes, Object), Error> {
        let read = || self.read_once(name, range.clone(), version);
        self.patience.wait_out(read).await
    }

    /// Is like [`read`](Self::read), but waits for up to `patience` during any outage.
    pub(crate) async fn read_patiently(
        &self,
        name: &str,
        range: Option<Range<u64>>,
        version: Option<&Version>,
        patience: Duration,
    ) -> Result<(Bytes, Object), Error> {
        let read = || self.read_once(name, range.clone(), version);
        self.patience.insist(patience, read).await
    }

    async fn read_once(
        &self,
        name: &str,
        range: Option<Range<u64>>,
        version: Option<&Version>,
    ) -> Result<(Bytes, Object), Error> {
        let options = &GetOptions {
            range: range.map(Into::into),
            if_match: version.and_then(|version| version.etag.clone()),
            ..GetOptions::default()
        };
        let key = &self.key(name)?;
        let read = |client: Client| async move {
            let found = client.objects.get_opts(key, options.clone()).await?;
            let object = Object::new(name, &found.meta);
            Ok((found.bytes().await?, object))
        };
        self.send(name, read).await
    }

    /// Returns the size and the version of an object, or `None` if there is none.
    pub async fn find(&self, name: &str) -> Result<Option<Object>, Error> {
        let key = &self.key(name)?;
        let head = |client: Client| async move { client.objects.head(key).await };
        match self.send_patiently(name, head).await {
            Ok(meta) => Ok(Some(Object::new(name, &meta))),
            Err(error) if error.kind == Kind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Writes an object in one request, so that an interrupted upload leaves no parts behind.
    pub async fn write(&self, name: &str, bytes: Vec<u8>) -> Result<(), Error> {
        let (key, bytes) = (&self.key(name)?, &PutPayload::from(bytes));
        let write = |client: Client| async move { client.objects.put(key, bytes.clone()).await };
        self.send(name, write).await.map(drop)
    }

    /// Writes an object only if it has the version `expected`, or does not exist if that is `None`. A
    /// [`Kind::Conflict`] may also mean that an earlier attempt succeeded and its reply was lost.
    pub async fn write_if(
        &self,
        name: &str,
        bytes: Vec<u8>,
        expected: Option<&Version>,
    ) -> Result<Version, Error> {
        let mode = &expected.map_or(PutMode::Create, |expected| {
            PutMode::Update(UpdateVersion {
                e_tag: expected.etag.clone(),
                version: expected.generation.clone(),
            })
        });
        let (key, bytes) = (&self.key(name)?, &PutPayload::from(bytes));
        let write = |client: Client| async move {
            let options = mode.clone().into();
            client.objects.put_opts(key, bytes.clone(), options).await
        };
        let written = self
            .send_patiently(name, write)
            .await
            .map_err(|mut error| {
                if error.kind == Kind::NotFound {
                    error.kind = Kind::Conflict;
                }
                error
            })?;
        Ok(Version {
            etag: written.e_tag,
            generation: written.version,
        })
    }

    /// Has the store copy an object, whose bytes do not pass through this machine. Returns when the copy is complete.
    pub async fn copy(&self, from: &str, to: &str) -> Result<(), Error> {
        let (source, target) = (&self.key(from)?, &self.key(to)?);
        let copy = |client: Client| async move { client.objects.copy(source, target).await };
        let mut copied = self.send(from, copy).await;
        let is_occupied = |error: &Error| error.kind == Kind::Conflict;
        if self.url.service == Service::Azure && copied.as_ref().is_err_and(is_occupied) {
            // An earlier copy to that name is pending, perhaps from another source.
            self.await_copy(to).await?;
            copied = self.send(from, copy).await;
        }
        match copied {
            Err(error) if error.hint == Some(Hint::CopyPending) => match self.await_copy(to).await?
            {
                true => Ok(()),
                false => Err(self.unfinished_copy(to, "has failed")),
            },
            copied => copied,
        }
    }

    /// Waits while a copy to `name` makes progress, and returns whether it has succeeded.
    async fn await_copy(&self, name: &str) -> Result<bool, Error> {
        let key = &self.key(name)?;
        let head = |client: Client| async move {
            let options = GetOptions::new().with_head(true);
            let mut found = client.objects.get_opts(key, options).await?;
            Ok(found.extensions.remove::<CopyState>())
        };
        let (mut progress, mut since) = (String::new(), Instant::now());
        loop {
            match self.send(name, head).await? {
                None => return Ok(true),
                Some(CopyState::Failed) => return Ok(false),
                Some(CopyState::Pending(now)) if now != progress => {
                    (progress, since) = (now, Instant::now());
                }
                Some(CopyState::Pending(_)) if since.elapsed() < PATIENCE => {}
                Some(CopyState::Pending(_)) => {
                    return Err(self.unfinished_copy(name, "makes no progress"));
                }
            }
            sleep(COPY_POLL).await;
        }
    }

    fn unfinished_copy(&self, name: &str, state: &str) -> Error {
        let message = format!("the store's copy to this object {state}");
        Error::new(Kind::Unavailable, message).at(&self.url.join(name))
    }

    /// Deletes an object, if it exists.
    pub async fn delete(&self, name: &str) -> Result<(), Error> {
        let key = &self.key(name)?;
        let delete = |client: Client| async move { client.objects.delete(key).await };
        match self.send(name, delete).await {
            Err(error) if error.kind == Kind::NotFound => Ok(()),
            deleted => deleted,
        }
    }

    /// Passes each page of a listing to `take`. After an outage, it continues with the page that has failed.
    async fn pages(
        &self,
        folder: &str,
        delimiter: Option<&'static str>,
        mut take: impl FnMut(ListResult),
    ) -> Result<(), Error> {
        let key = self.key(folder)?;
        let prefix = (!key.as_ref().is_empty()).then(|| format!("{key}/"));
        let prefix = prefix.as_deref();
        let mut page_token = None;
        loop {
            let options = &PaginatedListOptions {
                delimiter: delimiter.map(Into::into),
                page_token,
                ..PaginatedListOptions::default()
            };
            let list = |client: Client| async move {
                client.pages.list_paginated(prefix, options.clone()).await
            };
            let page = self.send_patiently(folder, list).await?;
            take(page.result);
            page_token = page.page_token.filter(|token| !token.is_empty());
            if page_token.is_none() {
                return Ok(());
            }
        }
    }

    /// Lists the objects at any depth below `folder`, without the empty ones that stand for folders.
    pub async fn list(&self, folder: &str) -> Result<Vec<Object>, Error> {
        let mut objects = self.list_with_strays(folder).await?;
        objects.retain(|object| is_plain(&object.name));
        Ok(objects)
    }

    /// Is like [`list`](Self::list), but includes the [strays](crate::strays), which cannot be read.
    pub(crate) async fn list_with_strays(&self, folder: &str) -> Result<Vec<Object>, Error> {
        let named = |meta: &ObjectMeta| {
            let name = self.url.name_of(meta.location.as_ref());
            Some(Object::new(name.filter(|name| !name.is_empty())?, meta))
        };
        let mut objects = Vec::new();
        let take = |page: ListResult| objects.extend(page.objects.iter().filter_map(named));
        self.pages(folder, None, take).await?;
        let folders = objects.iter().flat_map(|object| {
            let ends = object.name.match_indices('/');
            ends.map(|(end, _)| &object.name[..end])
        });
        let folders = HashSet::<&str>::from_iter(folders);
        let folders = HashSet::<String>::from_iter(folders.into_iter().map(Into::into));
        objects.retain(|object| !folders.contains(&object.name));
        Ok(objects)
    }

    /// Lists the names of the folders directly below the URL.
    pub async fn folders(&self) -> Result<Vec<String>, Error> {
        let mut folders = BTreeSet::new();
        let take = |page: ListResult| folders.extend(page.common_prefixes);
        self.pages("", Some("/"), take).await?;
        let names = folders.iter().filter_map(|folder| self.name_of(folder));
        Ok(names.map(str::to_owned).collect())
    }

    fn name_of<'a>(&self, key: &'a Key) -> Option<&'a str> {
        self.url.name_of(key.as_ref()).filter(|name| is_plain(name))
    }
}
