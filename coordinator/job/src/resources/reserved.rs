//! Acquires the resources of a job: the worker program, devices, credentials and listening addresses. This
//! happens before the run directory is created, so a job that cannot start leaves nothing behind.

use std::net::SocketAddr;

use coordinator_config::RunConfig;
use coordinator_core::words::count;
use coordinator_server::launcher::{self, Placement};
use coordinator_server::net::bind;
use coordinator_server::rpc::access::Access;
use coordinator_server::rpc::limits;
use tokio::net::TcpListener;

use crate::exit::Failure;

pub struct Reserved {
    pub(crate) access: Access,
    pub(crate) grpc: TcpListener,
    pub(crate) http: TcpListener,
}

impl Reserved {
    /// Prefers the `former` address of a resumed run to that of `--listen`, so that its workers can reconnect.
    pub async fn take(
        config: &RunConfig,
        former: Option<SocketAddr>,
        say: &mut impl FnMut(&str),
    ) -> Result<Self, Failure> {
        if !config.no_spawn {
            check_threads(config.threads_per_worker)?;
            launcher::worker_program(config.worker_binary.as_deref())?;
        }
        Placement::choose(config.device, config.local_workers())?;
        limits::raise_descriptors();
        let access = Access::new(config, say).map_err(|error| Failure::usage(error.to_string()))?;
        let grpc = match bind::bind(former.unwrap_or(config.listen), "--listen").await {
            Err(error) if former.is_some() => {
                say(&format!("earlier workers cannot reconnect: {error}"));
                bind::bind(config.listen, "--listen").await?
            }
            bound => bound?,
        };
        let is_asked = config.metrics_listen_asked;
        let http = bind::bind_or_free(config.metrics_listen, "--metrics-listen", is_asked).await?;
        Ok(Self { access, grpc, http })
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
