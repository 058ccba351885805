//! A rank's place in a generation: its process group, and how it reduces gradients over that. It
//! ends with the generation; the replica, which it trains, outlives it. The only rank of a
//! generation has no group.

use std::net::IpAddr;
use std::time::Duration;

use kernels::Ranks;
use protocol::{Assignment, Backend};
use tch::Device;
use worker_control::TrainError;

use super::activity::ActivityTracker;
use super::device::Compute;
use super::failure::{collective, internal, settled};
use super::link::{Link, Outgoing};
use super::optimizer::Optimizer;
use super::reduction::Reduction;
use super::replica::Replica;
use super::setup::{Announced, BatchNorm, Setup};
use super::statistics::GlobalStatistics;

/// How long ranks may take to find each other, at most. A peer that died meanwhile looks like a
/// slow one, and the coordinator treats a rank that stays in the rendezvous as stalled.
const RENDEZVOUS_TIMEOUT: Duration = Duration::from_secs(12);

pub(super) struct RankHandle {
    pub(super) rank: u32,
    pub(super) world_size: u32,
    /// `None` for the only rank.
    group: Option<c10d::ProcessGroup>,
    /// Where BatchNorm normalises by those.
    statistics: Option<GlobalStatistics>,
    /// From the first step on.
    reduction: Option<Reduction>,
}

/// Forms the process group with the other ranks of a generation, if there are any. One rank may be a
/// whole `step` ahead of another.
pub(super) fn rendezvous(
    order: &Assignment,
    setup: &Setup,
    compute: &Compute,
    link: &Link,
    step: Duration,
) -> Result<Option<c10d::ProcessGroup>, TrainError> {
    let (timeout, address) = (setup.settings.collective_timeout, &setup.address);
    let connect_timeout = timeout.min(RENDEZVOUS_TIMEOUT);
    let timeout = timeout.max(step);
    let store = open_store(order, connect_timeout, address, link)?;
    if order.world_size == 1 {
        return Ok(None);
    }
    link.send(Outgoing::Store(store.clone()));
    let (backend, connect_timeout) = match (order.backend, compute.device) {
        (Backend::Nccl, Device::Cuda(device)) => {
            let device = device as u32;
            // It takes the longer, the more GPUs there are: the user can allow more.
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
        .map_err(|error| {
            collective(format!(
                "not all workers of the group can reach each other: {error}"
            ))
        })?;
    link.send(Outgoing::Group(group.clone()));
    Ok(Some(group))
}

impl RankHandle {
    /// The place that `order` gives.
    pub(super) fn new(
        order: &Assignment,
        group: Option<c10d::ProcessGroup>,
        batch_norm: BatchNorm,
        activity: &ActivityTracker,
    ) -> Self {
        let others = group.clone().filter(|_| batch_norm == BatchNorm::Sync);
        Self {
            rank: order.rank,
            world_size: order.world_size,
            statistics: others.map(|group| GlobalStatistics::new(group, activity.clone())),
            group,
            reduction: None,
        }
    }

    /// The other ranks, and this one.
    pub(super) fn group(&self) -> Option<&c10d::ProcessGroup> {
        self.group.as_ref()
    }

    /// Whether there are no other ranks, so that no step can fail because of one.
    pub(super) fn is_alone(&self) -> bool {
        self.group.is_none()
    }

    /// The other ranks, where their samples have a part in the statistics of BatchNorm.
    pub(super) fn ranks(&self, has_samples: bool) -> Option<Ranks> {
        let statistics = self.statistics.as_ref()?;
        Some(statistics.ranks(has_samples))
    }

    /// Seconds that the last step waited for those.
    pub(super) fn waited_for_statistics(&self) -> f64 {
        let statistics = self.statistics.as_ref();
        statistics.map_or(0.0, GlobalStatistics::waited)
    }

    /// Measures the gradients of a step, if they are clipped: all ranks clip by the norm of rank 0, since
    /// the last bit of their own may differ.
    pub(super) fn agree_on_norm(&self, optimizer: &mut Optimizer) -> Result<(), TrainError> {
        let norm = optimizer.measure().map_err(internal)?;
        if let (Some(norm), Some(group)) = (norm, &self.group) {
            let broadcast = group.broadcast(std::slice::from_ref(norm), 0);
            broadcast.map_err(collective)?;
            settled(group, norm.device())?;
        }
        Ok(())
    }

    /// Sets the learning rates of the next steps. Returns whether other parameters are trained from now
    /// on, so that their gradients are reduced anew: before the same step on all ranks.
    pub(super) fn set_rates(
        &mut self,
        optimizer: &mut Optimizer,
        lrs: &[f64],
    ) -> Result<bool, TrainError> {
        let changed = optimizer.set_rates(lrs).map_err(internal)?;
        if changed {
            self.reduction = None;
        }
        Ok(changed)
    }

    /// How the gradients of a step over so many samples of all ranks, and of those after it, are
    /// reduced. All ranks ask with the same number.
    pub(super) fn reduction(
        &mut self,
        replica: &Replica,
        global: u32,
    ) -> Result<&mut Reduction, TrainError> {
        let reduction = match self.reduction.take() {
            Some(reduction) => reduction,
            None => {
                let samples = global.div_ceil(self.world_size.max(1));
                match (&self.group, &self.statistics) {
                    // Its forward and backward passes are collectives as well.
                    (Some(group), Some(_)) => Reduction::overlapped(group, replica)?,
                    (group, _) => Reduction::choose(group.as_ref(), replica, samples)?,
                }
            }
        };
        Ok(self.reduction.insert(reduction))
    }
}

/// Rank 0 serves a store on a free port and announces it; the others connect.
fn open_store(
    order: &Assignment,
    timeout: Duration,
    address: &Announced,
    link: &Link,
) -> Result<c10d::Store, TrainError> {
    let Some(address) = &order.store else {
        let (store, port) = c10d::Store::serve(&address.ip.to_string()).map_err(collective)?;
        link.send(Outgoing::StoreListening {
            generation: order.generation,
            port,
            host: address.host.clone(),
        });
        return Ok(store);
    };
    let (host, port) = address
        .rsplit_once(':')
        .and_then(|(host, port)| Some((host.trim_matches(['[', ']']), port.parse().ok()?)))
        .ok_or_else(|| internal(format!("`{address}` is no HOST:PORT")))?;
    c10d::Store::connect(host, port, timeout).map_err(|error| {
        collective(format!(
            "cannot reach rank 0 at {address}, which every worker must reach (see --advertise): {error}"
        ))
    })
}

/// The one address that Gloo listens on. The user's choice of interfaces takes precedence.
fn gloo_host(address: IpAddr) -> Option<String> {
    let chosen = std::env::var_os("GLOO_SOCKET_IFNAME").is_some();
    (!chosen).then(|| address.to_string())
}
