//! A rank's membership in a generation: its process group and its gradient reduction. Both end with the
//! generation, while the replica outlives it. With a world size of 1 there is no process group.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use kernels::Ranks;
use protocol::{Assignment, Backend};
use settings::training::GradientCompression;
use tch::Tensor;
use worker_control::TrainError;

use super::reduction::Reduction;
use super::statistics::GlobalStatistics;
use crate::trainer::activity::ActivityTracker;
use crate::trainer::context::Context;
use crate::trainer::failure::{collective, environment, internal};
use crate::trainer::link::{Outgoing, SharedInbox};
use crate::trainer::replica::Replica;
use crate::trainer::replica::optimizer::Optimizer;
use crate::trainer::setup::BatchNorm;

/// The longest that a rank whose vote has failed leaves to the rank that has aborted, to report first.
const WAIT_FOR_CAUSE: Duration = Duration::from_secs(10);

/// The upper limit of the rendezvous timeout. A dead peer cannot be told from a slow one, and the coordinator
/// treats a rank that stays in the rendezvous as stalled.
const RENDEZVOUS_TIMEOUT: Duration = Duration::from_secs(12);
/// The port that a single rank announces. The coordinator waits for one, but nobody connects to it.
const UNUSED_PORT: u16 = 1;

pub(crate) struct RankHandle {
    pub(crate) rank: u32,
    pub(crate) world_size: u32,
    /// The process group; `None` if the world size is 1.
    group: Option<c10d::ProcessGroup>,
    /// The all-reduce for synchronized BatchNorm; `None` in other modes or without other ranks.
    statistics: Option<Arc<GlobalStatistics>>,
    /// The gradient reduction, which is created at the first step.
    reduction: Option<Reduction>,
    compression: GradientCompression,
    activity: ActivityTracker,
    /// The collective timeout to restore, while the first step has a longer one.
    usual_timeout: Option<Duration>,
}

/// Forms the process group of a generation, or returns `None` if the world size is 1. The collective timeout
/// is at least `step`, because one rank may be a whole step ahead of another.
pub(crate) fn rendezvous(
    context: &Context<'_>,
    inbox: &SharedInbox,
    order: &Assignment,
    step: Duration,
) -> Result<Option<c10d::ProcessGroup>, TrainError> {
    let Context { setup, link, .. } = context;
    let (timeout, address) = (setup.settings.collective_timeout, &setup.address);
    let connect_timeout = timeout.min(RENDEZVOUS_TIMEOUT);
    let timeout = timeout.max(step);
    if order.world_size == 1 {
        announce(context, order, UNUSED_PORT);
        return Ok(None);
    }
    let store = open_store(context, inbox, order, connect_timeout)?;
    link.send(Outgoing::Store(store.clone()));
    let (backend, connect_timeout) = match (order.backend, context.compute.gpu()) {
        (Backend::Nccl, Some(device)) => {
            // NCCL's initialization takes longer with more GPUs, so it gets the timeout that the user can
            // raise.
            (c10d::Backend::Nccl { device }, timeout)
        }
        _ => {
            let host = gloo_host(address.ip);
            (c10d::Backend::Gloo { host }, connect_timeout)
        }
    };
    let options = c10d::GroupOptions {
        backend,
        connect_timeout,
        timeout,
    };
    let prefix = format!("generation-{}", order.generation);
    let group = c10d::ProcessGroup::new(&store, &prefix, order.rank, order.world_size, &options)
        .map_err(|error| match (&options.backend, &error) {
            // NCCL names its own cause, which often is not the network.
            (c10d::Backend::Nccl { .. }, c10d::Error::Failed { .. })
            | (_, c10d::Error::Aborted { .. }) => collective(error),
            _ => collective(format!(
                "not all workers of the group can reach each other: {error}"
            )),
        })?;
    link.send(Outgoing::Group(group.clone()));
    // If NCCL's transfers hang, they must do so before any other kernel is launched. CUDA loads a kernel at its first
    // launch, which can wait for the hung one with a lock that the watchdog needs to report the timeout.
    group.confirm().map_err(collective)?;
    Ok(Some(group))
}

impl RankHandle {
    /// Creates the handle for the rank that `order` assigns.
    pub(crate) fn new(
        context: &Context<'_>,
        order: &Assignment,
        group: Option<c10d::ProcessGroup>,
    ) -> Self {
        let (batch_norm, activity) = (context.settings.training.batch_norm, context.activity);
        let others = group.clone().filter(|_| batch_norm == BatchNorm::Sync);
        Self {
            rank: order.rank,
            world_size: order.world_size,
            statistics: others.map(|group| GlobalStatistics::new(group, activity.clone())),
            group,
            reduction: None,
            compression: context.settings.training.gradient_compression,
            activity: activity.clone(),
            usual_timeout: None,
        }
    }

    /// Extends the `usual` collective timeout until [`Self::end_first_step`]. A newcomer uploads its images and lets
    /// cuDNN benchmark its algorithms, while the others already wait in an all-reduce.
    pub(crate) fn begin_first_step(&mut self, usual: Duration) -> Result<(), TrainError> {
        self.usual_timeout = Some(usual);
        self.set_timeout(usual * protocol::FIRST_GPU_STEP_FACTOR)
    }

    pub(crate) fn end_first_step(&mut self) -> Result<(), TrainError> {
        let usual = self.usual_timeout.take();
        usual.map_or(Ok(()), |usual| self.set_timeout(usual))
    }

    fn set_timeout(&self, timeout: Duration) -> Result<(), TrainError> {
        match &self.group {
            Some(group) => group.set_timeout(timeout).map_err(collective),
            None => Ok(()),
        }
    }

    /// Returns the process group, or `None` if the world size is 1.
    pub(crate) fn group(&self) -> Option<&c10d::ProcessGroup> {
        self.group.as_ref()
    }

    /// Returns whether this is the only rank, in which case no peer can make a step fail.
    pub(crate) fn is_alone(&self) -> bool {
        self.group.is_none()
    }

    /// Returns a function that sums a tensor over all ranks in place. Each call counts as progress.
    pub(crate) fn all_reduce(&self) -> impl Fn(&mut Tensor) -> Result<(), TrainError> {
        |sum| {
            self.activity.renew();
            let Some(group) = &self.group else {
                return Ok(());
            };
            group.all_reduce_sum(sum).map_err(collective)?;
            self.confirm()
        }
    }

    /// Waits for all collectives so far, and succeeds only if their results are right on every rank. All ranks must
    /// call it before they keep anything that depends on such a result.
    pub(crate) fn confirm(&self) -> Result<(), TrainError> {
        let Some(group) = &self.group else {
            return Ok(());
        };
        let confirmed = group.confirm().map_err(collective);
        if let Err(TrainError::Collective(_)) = confirmed {
            // Unless this rank knows of a failure, another one has aborted, and only that one can name the cause. The
            // coordinator keeps the first report, and then aborts this group too.
            let deadline = Instant::now() + WAIT_FOR_CAUSE;
            while group.check().is_ok() && Instant::now() < deadline {
                std::thread::sleep(Duration::from_millis(10));
            }
        }
        confirmed
    }

    /// Returns the ranks that BatchNorm synchronizes its statistics with, or `None` if it is not
    /// synchronized. `has_samples` is false if the local batch is empty.
    pub(crate) fn ranks(&self, has_samples: bool) -> Option<Ranks> {
        Some(Ranks::new(self.statistics.clone()?, has_samples))
    }

    /// Returns the seconds that the last step waited in the all-reduces of synchronized BatchNorm.
    pub(crate) fn waited_for_statistics(&self) -> f64 {
        let statistics = self.statistics.as_deref();
        statistics.map_or(0.0, GlobalStatistics::waited)
    }

    /// With clipping and several ranks, computes the gradient norm and broadcasts rank 0's value. Each rank's own
    /// norm could differ in the last bit. The result needs [`Self::confirm`].
    pub(crate) fn broadcast_grad_norm(&self, optimizer: &mut Optimizer) -> Result<(), TrainError> {
        if let Some(group) = &self.group
            && let Some(norm) = optimizer.compute_grad_norm().map_err(internal)?
        {
            let broadcast = group.broadcast(std::slice::from_ref(norm), 0);
            broadcast.map_err(collective)?;
        }
        Ok(())
    }

    /// Sets the learning rates of the next steps, and returns whether the set of trainable parameters
    /// changed. If so, the gradient reduction is rebuilt, which all ranks must do before the same step.
    pub(crate) fn set_rates(
        &mut self,
        optimizer: &mut Optimizer,
        lrs: &[f64],
        factor: f64,
    ) -> Result<bool, TrainError> {
        let changed = optimizer.set_rates(lrs, factor).map_err(internal)?;
        if changed {
            self.reduction = None;
        }
        Ok(changed)
    }

    /// Returns the gradient reduction, choosing it on first use from the global batch size `global`. All
    /// ranks pass the same size.
    pub(crate) fn reduction(
        &mut self,
        replica: &Replica,
        global: u32,
    ) -> Result<&mut Reduction, TrainError> {
        let reduction = match self.reduction.take() {
            Some(reduction) => reduction,
            None => {
                let samples = global.div_ceil(self.world_size.max(1));
                match (&self.group, &self.statistics) {
                    // With synchronized BatchNorm, the forward and backward passes contain collectives too.
                    (Some(group), Some(_)) => {
                        Reduction::overlapped(group, replica, self.compression)?
                    }
                    (group, _) => {
                        Reduction::choose(group.as_ref(), replica, samples, self.compression)?
                    }
                }
            }
        };
        Ok(self.reduction.insert(reduction))
    }
}

/// Tells the coordinator on which port rank 0 serves the rendezvous store.
fn announce(context: &Context<'_>, order: &Assignment, port: u16) {
    context.link.send(Outgoing::StoreListening {
        generation: order.generation,
        port,
        host: context.setup.address.host.clone(),
    });
}

/// Opens the rendezvous store. Rank 0 serves it on a free port and announces that port, and the other ranks
/// connect.
fn open_store(
    context: &Context<'_>,
    inbox: &SharedInbox,
    order: &Assignment,
    timeout: Duration,
) -> Result<c10d::Store, TrainError> {
    let key = context.setup.store_key.borrow().clone();
    let Some(address) = &order.store else {
        let served = c10d::Store::serve(&context.setup.address.ip.to_string(), &key);
        let (store, port) = served.map_err(|error| match error {
            c10d::Error::NoOpenSsl => environment(error),
            _ => collective(error),
        })?;
        announce(context, order, port);
        return Ok(store);
    };
    let (host, port) = address
        .rsplit_once(':')
        .and_then(|(host, port)| Some((host.trim_matches(['[', ']']), port.parse().ok()?)))
        .ok_or_else(|| internal(format!("`{address}` is not of the form HOST:PORT")))?;
    c10d::Store::connect(host, port, &key, timeout, || inbox.is_cancelled()).map_err(|error| match error {
        c10d::Error::NoOpenSsl => environment(error),
        c10d::Error::Aborted { .. } => collective(error),
        _ => collective(format!(
            "cannot reach rank 0 at {address}, which every worker must reach (see --advertise): {error}"
        )),
    })
}

/// Returns the address that Gloo listens on, or `None` if the user has set `GLOO_SOCKET_IFNAME`.
fn gloo_host(address: IpAddr) -> Option<String> {
    let chosen = std::env::var_os("GLOO_SOCKET_IFNAME").is_some();
    (!chosen).then(|| address.to_string())
}
