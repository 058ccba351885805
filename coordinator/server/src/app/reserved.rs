//! Acquires the resources of a run: the worker program, devices, credentials and listening addresses. This
//! happens before the run directory is created, so a run that cannot start leaves nothing behind.

use std::path::PathBuf;

use coordinator_core::words::count;
use dataset::machine_cache::MachineCache;
use tokio::net::TcpListener;

use crate::app::exit::Failure;
use crate::app::open::Request;
use crate::launcher::{self, Placement};
use crate::net::bind;
use crate::rpc::access::Access;
use crate::rpc::limits;

pub struct Reserved {
    /// The path of the worker program, or `None` with `--no-spawn`.
    pub worker_program: Option<PathBuf>,
    pub placement: Placement,
    pub(super) access: Access,
    /// The gRPC listener. `None` for a resumed run, whose address is in the run directory, which is not open
    /// yet.
    pub(super) listener: Option<TcpListener>,
    pub(super) metrics: TcpListener,
    /// The image cache and the feature cache of the local workers, or `None` with `--no-spawn`.
    pub(super) cache: Option<MachineCache>,
}

impl Reserved {
    pub async fn take(request: &Request, say: &mut impl FnMut(&str)) -> Result<Self, Failure> {
        let config = &request.config;
        let worker_program = if config.no_spawn {
            None
        } else {
            check_threads(config.threads_per_worker)?;
            Some(launcher::worker_program(config.worker_binary.as_deref())?)
        };
        let (placement, note) = Placement::choose(config.device, config.local_workers())?;
        note.iter().for_each(|note| say(note));
        limits::raise_descriptors();
        let access = Access::new(config, say).map_err(|error| Failure::usage(error.to_string()))?;
        let listener = match request.resume {
            Some(_) => None,
            None => Some(bind::bind(config.listen, "--listen").await?),
        };
        let (address, asked) = (config.metrics_listen, config.metrics_listen_asked);
        let (metrics, note) = bind::bind_or_free(address, "--metrics-listen", asked).await?;
        note.iter().for_each(|note| say(note));
        let cache = (!config.no_spawn).then(|| MachineCache::create(config.cache_size));
        Ok(Self {
            cache: cache.transpose().map_err(Failure::internal)?,
            worker_program,
            placement,
            access,
            listener,
            metrics,
        })
    }
}

/// Checks that `--threads-per-worker` does not exceed the number of available processors.
fn check_threads(asked: Option<u32>) -> Result<(), Failure> {
    let processors = std::thread::available_parallelism().map_or(usize::MAX, usize::from);
    match asked {
        Some(threads) if threads as usize > processors => Err(Failure::usage(format!(
            "threads-per-worker {threads} is more than the {} that a worker on this machine may \
             use; leave it out, and the workers share them",
            count(processors, "processor")
        ))),
        _ => Ok(()),
    }
}
