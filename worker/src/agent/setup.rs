//! Builds a worker's setup: the source of its images, the address at which peers reach it, and the preflight
//! warnings.

use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use dataset::machine_cache::{self, MachineCache};
use dataset::manifest::annotations::Annotations;
use dataset::manifest::{Companions, Manifest, Source};
use proto::v1;
use tokio::sync::watch;

use crate::agent::connect::Coordinator;
use crate::agent::session::{Session, job_id};
use crate::agent::{address, convert, preflight};
use crate::cli::Cli;
use crate::error::AgentError;
use crate::trainer::link::FetchError;
use crate::trainer::setup::{CacheRegion, Images, Setup};

/// The value of `--data` that downloads the images from the coordinator.
const FROM_COORDINATOR: &str = "coordinator";
/// The block size of common file systems, in bytes. A file occupies whole blocks.
const BLOCK: u64 = 4096;

/// The training thread's setup, with the settings that only the agent needs.
pub(super) struct Prepared {
    pub(super) setup: Setup,
    /// The preflight warnings about this machine.
    pub(super) warnings: Vec<String>,
    /// How long the worker keeps trying to reconnect to a lost coordinator.
    pub(super) hold_timeout: Duration,
    /// The OTLP endpoint for traces; empty if tracing is off.
    pub(super) otlp_endpoint: String,
    /// Passes the store key of each session to the training thread.
    pub(super) store_key: watch::Sender<String>,
}

/// Opens the cache of the launcher that started this worker, or else creates one for this worker alone.
pub(super) fn cache(cli: &Cli) -> Result<Arc<MachineCache>, AgentError> {
    let handle = std::env::var(machine_cache::VARIABLE).ok();
    let shared = handle.and_then(|handle| {
        let opened = MachineCache::open(&handle);
        opened
            .inspect_err(|error| tracing::warn!(%error, "cannot share the launcher's image cache"))
            .ok()
    });
    let cache = shared.map_or_else(|| MachineCache::create(cli.cache_bytes()), Ok);
    let failed = |error| AgentError::Training(format!("cannot create the image cache: {error}"));
    cache.map(Arc::new).map_err(failed)
}

/// Builds the setup from the worker's flags and the settings that the coordinator sent.
pub(super) async fn prepare(
    cli: &Cli,
    coordinator: &Coordinator,
    session: &Session,
    cache: &Arc<MachineCache>,
) -> Result<Prepared, AgentError> {
    let registered = &session.registered;
    let sent = registered.settings.clone().unwrap_or_default();
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    let clock_ahead = now.map_or(0.0, |now| now.as_secs_f64() - registered.unix_seconds);
    let warnings = preflight::check(&sent.device, clock_ahead);
    for warning in &warnings {
        tracing::warn!("{warning}");
    }
    let address = address::announced(cli.advertise.as_deref(), coordinator)
        .await
        .map_err(AgentError::Usage)?;
    let data = cli.data.as_deref().unwrap_or(&sent.data);
    let limit = sent.limit_per_class;
    let limit_per_class = (limit > 0).then_some(limit as usize);
    let annotations = annotations(&sent)?;
    let images = match (data, sent.data.as_str()) {
        ("demo", _) | (FROM_COORDINATOR, "demo") => Images::Demo {
            folder: cli.cache_dir.join("demo"),
            limit_per_class,
        },
        (FROM_COORDINATOR, _) => Images::Coordinator(list(cli, session).await?),
        (data, _) => Images::Own {
            download_limit: cli.download_limit,
            source: Source {
                data: data.into(),
                validation: (cli.validation.clone())
                    .or_else(|| sent.validation.clone().map(Into::into)),
                limit_per_class,
                layout: settings::read(sent.layout.clone())
                    .map_err(|refused| AgentError::Refused(refused.to_string()))?,
                cache_dir: cli.cache_dir.clone(),
                companions: Companions::Detected,
                annotations: annotations.clone(),
                unlabelled: sent.unlabelled.clone().map(Into::into),
            },
        },
    };
    let cache_region = CacheRegion {
        owner: job_id(registered).to_owned(),
        earlier_copies: sent.earlier_copies.clone(),
        features: sent.feature_region,
    };
    let store_key = watch::Sender::default();
    Ok(Prepared {
        hold_timeout: Duration::from_secs(sent.hold_timeout_seconds.into()),
        otlp_endpoint: sent.otlp_endpoint.clone(),
        setup: Setup {
            distillation: annotations.and_then(|annotations| annotations.distillation.clone()),
            feature_folder: common::cache_dirs::features(Some(cli.cache_dir.clone())),
            settings: convert::settings(sent).map_err(AgentError::Refused)?,
            images,
            cache: Arc::clone(cache),
            cache_region,
            address,
            store_key: store_key.subscribe(),
        },
        store_key,
        warnings,
    })
}

fn annotations(sent: &v1::Settings) -> Result<Option<Arc<Annotations>>, AgentError> {
    let parsed = sent
        .corrections
        .as_ref()
        .map(|json| Annotations::from_json(json.as_bytes()).map(Arc::new));
    parsed
        .transpose()
        .map_err(|error| AgentError::Refused(format!("the corrections cannot be read: {error}")))
}

async fn list(cli: &Cli, session: &Session) -> Result<Manifest, AgentError> {
    let mut listed = v1::Dataset::default();
    loop {
        let request = v1::ListImagesRequest {
            worker_id: session.registered.worker_id,
            first: listed.files.len() as u32,
        };
        let part = session.client.clone().list_images(request).await;
        let part = part.map_err(|status| match FetchError::from(status) {
            FetchError::Broken(cause) => AgentError::Broken(cause),
            FetchError::Refused(reason) => AgentError::Refused(reason),
        })?;
        let part = part.into_inner();
        if part.files.is_empty() {
            break;
        }
        listed.revision = part.revision;
        listed.classes.extend(part.classes);
        listed.files.extend(part.files);
    }
    check_download(cli, &listed)?;
    // Each revision of a data set gets its own directory, named after both.
    let revision = listed.revision;
    let folder = |print: &str| {
        let short = u64::from_str_radix(print.get(..16).unwrap_or(print), 16).unwrap_or_default();
        cli.cache_dir
            .join("images")
            .join(format!("{:016x}", short ^ revision))
    };
    let files = listed.files.into_iter().map(Into::into).collect();
    Manifest::listed(listed.classes, files, folder)
        .map_err(|error| AgentError::Refused(error.to_string()))
}

/// Refuses a data set beyond `--download-limit`. Every epoch is shuffled, so each machine ends up with all images.
fn check_download(cli: &Cli, listed: &v1::Dataset) -> Result<(), AgentError> {
    let blocks = listed.files.iter().map(|file| file.size.div_ceil(BLOCK));
    let needed = blocks
        .fold(0, u64::saturating_add)
        .div_ceil((1 << 20) / BLOCK);
    match cli.download_limit {
        Some(limit) if needed > limit => Err(AgentError::Usage(format!(
            "the data set needs {needed} MiB in --cache-dir, more than --download-limit {limit}: mount the images \
             and name them with --data, or raise the limit and the size of the volume"
        ))),
        _ => Ok(()),
    }
}
