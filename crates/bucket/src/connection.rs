//! Creates the client of one bucket, and replaces it if S3 says that the bucket is in another region.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use async_trait::async_trait;
use futures_util::TryStreamExt;
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey};
use object_store::list::{PaginatedListOptions, PaginatedListResult, PaginatedListStore};
use object_store::memory::InMemory;
use object_store::multipart::MultipartStore;
use object_store::path::Path as Key;
use object_store::{CredentialProvider, ObjectStore};

use crate::error::{Hint, explain};
use crate::transport::{RETRIES, Transport};
use crate::url::Service;
use crate::variables::{Variables, is_on};
use crate::{Error, Url, aws, azure, google};

/// Three views of the same store.
#[derive(Clone)]
pub(crate) struct Client {
    pub(crate) objects: Arc<dyn ObjectStore>,
    pub(crate) pages: Arc<dyn PaginatedListStore>,
    pub(crate) parts: Arc<dyn MultipartStore>,
}

impl Client {
    fn of(store: impl ObjectStore + PaginatedListStore + MultipartStore) -> Self {
        let store = Arc::new(store);
        Self {
            objects: store.clone(),
            pages: store.clone(),
            parts: store,
        }
    }
}

/// What it takes to create a client of an S3 bucket for any region.
struct Regions {
    builder: AmazonS3Builder,
    transport: Transport,
}

impl Regions {
    fn store_in(&self, region: &str) -> Result<AmazonS3, Error> {
        let builder = self.builder.clone().with_region(region);
        let builder = builder.with_http_connector(self.transport.in_region(region));
        builder.build().map_err(explain)
    }
}

pub(crate) struct Connection {
    client: Mutex<Client>,
    regions: Option<Regions>,
}

impl Connection {
    pub(crate) async fn open(url: &Url, variables: &Variables) -> Result<Self, Error> {
        let transport = Transport::new(variables);
        let (client, regions) = match url.service {
            Service::S3 => {
                let builder = aws::builder(variables, &transport)?.with_bucket_name(&url.bucket);
                let region = builder.get_config_value(&AmazonS3ConfigKey::Region);
                let mut regions = Regions { builder, transport };
                let store = regions.store_in(region.as_deref().unwrap_or("us-east-1"));
                let store = store.map_err(|error| error.at(url))?;
                let keys = store.credentials();
                if !aws::is_anonymous(variables) {
                    log_in(keys.as_ref(), "S3", aws::ADVICE).await?;
                }
                // The credentials keep coming from the configured region.
                regions.builder = regions.builder.with_credentials(Arc::clone(keys));
                (Client::of(store), Some(regions))
            }
            Service::Google => {
                let builder = google::builder(variables)?.with_bucket_name(&url.bucket);
                let builder = builder.with_retry(RETRIES).with_http_connector(transport);
                let store = builder.build().map_err(|error| explain(error).at(url))?;
                if !is_on(variables, "GOOGLE_SKIP_SIGNATURE") {
                    log_in(store.credentials().as_ref(), "Google Cloud", google::ADVICE).await?;
                }
                (Client::of(store), None)
            }
            Service::Azure => {
                let builder = azure::builder(variables)?.with_container_name(&url.bucket);
                let builder = builder.with_retry(RETRIES).with_http_connector(transport);
                let store = builder
                    .build()
                    .map_err(|error| azure::unusable(explain(error)))?;
                if !is_on(variables, "AZURE_SKIP_SIGNATURE") {
                    log_in(store.credentials().as_ref(), "Azure", azure::ADVICE).await?;
                }
                (Client::of(store), None)
            }
        };
        let client = Mutex::new(client);
        Ok(Self { client, regions })
    }

    pub(crate) fn in_memory() -> Self {
        let store = InMemory::new();
        let client = Mutex::new(Client {
            objects: Arc::new(store.clone()),
            pages: Arc::new(OnePage(store.clone())),
            parts: Arc::new(store),
        });
        let regions = None;
        Self { client, regions }
    }

    pub(crate) fn client(&self) -> Client {
        self.lock().clone()
    }

    fn lock(&self) -> MutexGuard<'_, Client> {
        self.client.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sends `request`, and once more if the bucket turns out to be in another region.
    pub(crate) async fn send<T, F>(&self, request: impl Fn(Client) -> F) -> Result<T, Error>
    where
        F: Future<Output = object_store::Result<T>>,
    {
        let client = self.client();
        let error = match request(client.clone()).await {
            Ok(answer) => return Ok(answer),
            Err(error) => explain(error),
        };
        let Some(regions) = &self.regions else {
            return Err(error);
        };
        let hint = match &error.hint {
            Some(Hint::UnknownRegion) => ask_for_region(&client).await,
            hint => hint.clone(),
        };
        let Some(Hint::Region(region)) = hint else {
            return Err(error);
        };
        let client = Client::of(regions.store_in(&region)?);
        *self.lock() = client.clone();
        request(client).await.map_err(explain)
    }
}

/// S3 names the region in its replies about a whole bucket, but not in all that concern an object.
async fn ask_for_region(client: &Client) -> Option<Hint> {
    let options = PaginatedListOptions {
        max_keys: Some(1),
        ..PaginatedListOptions::default()
    };
    explain(client.pages.list_paginated(None, options).await.err()?).hint
}

/// Gets the credentials now, so that their absence is not mistaken for a failure of the store.
async fn log_in<T>(
    provider: &dyn CredentialProvider<Credential = T>,
    service: &str,
    advice: &str,
) -> Result<(), Error> {
    let found = provider.get_credential().await.map_err(explain);
    found.map(drop).map_err(|cause| {
        let message = format!("cannot get credentials for {service}: {cause}; {advice}");
        Error::new(cause.kind, message)
    })
}

/// The listings of a store in memory.
struct OnePage(InMemory);

#[async_trait]
impl PaginatedListStore for OnePage {
    async fn list_paginated(
        &self,
        prefix: Option<&str>,
        options: PaginatedListOptions,
    ) -> object_store::Result<PaginatedListResult> {
        let prefix = prefix.map(Key::parse).transpose()?;
        let mut result = self.0.list_with_delimiter(prefix.as_ref()).await?;
        if options.delimiter.is_none() {
            result.common_prefixes.clear();
            result.objects = self.0.list(prefix.as_ref()).try_collect().await?;
        }
        let page_token = None;
        Ok(PaginatedListResult { result, page_token })
    }
}
