//! The sessions of a study's remote workers.

use std::collections::BTreeMap;
use std::time::Instant;

use coordinator_core::event::Processors;
use coordinator_core::study::RETURN_TIME;
use coordinator_core::threads::shares;
use coordinator_server::rpc::lobby::{Arrival, Order};
use tokio::sync::oneshot;

#[derive(Debug, Default)]
pub(crate) struct RemoteWorkers {
    /// The workers by the ids of their processes.
    processes: BTreeMap<u64, Process>,
    /// The sessions that wait in the lobby.
    orders: BTreeMap<u64, oneshot::Sender<Order>>,
}

#[derive(Debug)]
struct Process {
    session: u64,
    processors: Processors,
    left: Option<Instant>,
}

impl RemoteWorkers {
    /// Returns the worker's former session, if that has not been seen to end.
    pub(crate) fn arrive(&mut self, arrival: Arrival) -> Option<u64> {
        let Arrival {
            session,
            instance,
            processors,
            order,
            ..
        } = arrival;
        self.processes.retain(|_, process| process.is_present());
        self.orders.insert(session, order);
        let former = self.processes.insert(
            instance,
            Process {
                session,
                processors,
                left: None,
            },
        )?;
        self.orders.remove(&former.session);
        former.left.is_none().then_some(former.session)
    }

    pub(crate) fn leave(&mut self, session: u64) {
        self.orders.remove(&session);
        let own = self
            .processes
            .values_mut()
            .find(|process| process.session == session);
        own.into_iter()
            .for_each(|process| process.left = Some(Instant::now()));
    }

    /// Without an `order`, the worker's session ends, and it opens another.
    pub(crate) fn send(&mut self, session: u64, order: Option<Order>) {
        if let (Some(sender), Some(order)) = (self.orders.remove(&session), order) {
            // Sending fails if the session has just ended, which the lobby reports.
            let _ = sender.send(order);
        }
    }

    /// Tells the workers in the lobby to exit, and returns whether others are still to come back.
    pub(crate) fn dismiss(&mut self) -> bool {
        for session in Vec::from_iter(self.orders.keys().copied()) {
            self.send(session, Some(Order::Dismiss));
            self.processes
                .retain(|_, process| process.session != session);
        }
        self.count() > 0
    }

    pub(crate) fn count(&self) -> usize {
        self.processes
            .values()
            .filter(|process| process.is_present())
            .count()
    }

    /// Returns the threads that each of `sessions` may use, if all workers of a machine divide its processors.
    pub(crate) fn max_threads(&self, sessions: &[u64]) -> u32 {
        let present = Vec::from_iter(
            self.processes
                .values()
                .filter(|process| process.is_present()),
        );
        let shares = shares(&Vec::from_iter(
            present.iter().map(|process| &process.processors),
        ));
        let own = present
            .iter()
            .zip(shares)
            .filter(|(process, _)| sessions.contains(&process.session));
        own.map(|(_, share)| share).min().unwrap_or(1)
    }
}

impl Process {
    fn is_present(&self) -> bool {
        self.left.is_none_or(|left| left.elapsed() < RETURN_TIME)
    }
}
