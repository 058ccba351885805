//! Decides how many CPU threads each worker uses.

use std::collections::BTreeMap;

use super::parts::Member;
use super::{Phase, Run};
use crate::WorkerId;
use crate::event::Processors;
use crate::threads::{crowding, excess, shares};

impl Run {
    /// Returns the number of CPU threads for each of `workers`, which divide the processors of their hosts.
    pub(super) fn threads_of(
        &self,
        workers: impl Iterator<Item = WorkerId>,
    ) -> BTreeMap<WorkerId, u32> {
        let reported = |id| Some((id, processors(self.members.get(id)?)?));
        let (ids, processors): (Vec<_>, Vec<_>) = workers.filter_map(reported).unzip();
        let threads = match self.spec.threads_per_worker {
            Some(threads) => vec![threads; ids.len()],
            None => Vec::from_iter(
                shares(&processors)
                    .iter()
                    .map(|share| self.spec.max_threads.min(*share)),
            ),
        };
        ids.into_iter().zip(threads).collect()
    }

    /// Returns how many times as fast one of the `workers` of a machine computes once the others leave it their
    /// processors. A GPU, or a worker with a fixed number of threads, gains nothing.
    pub(super) fn crowding_of(&self, workers: &[WorkerId]) -> f64 {
        if self.spec.threads_per_worker.is_some() || self.all_scans(|scan| scan.on_gpu) {
            return 1.0;
        }
        let reported = |id: &WorkerId| processors(self.members.get(*id)?);
        let processors = Vec::from_iter(workers.iter().filter_map(reported));
        crowding(&processors, self.spec.max_threads)
    }

    /// Returns the number of threads that `worker` decodes with. It shares its host's processors with the
    /// other members, but gets only one thread if ranks are training on that host.
    pub(super) fn threads_to_decode(&self, worker: WorkerId) -> u32 {
        let own = self.members.get(worker).and_then(machine);
        let beside = |member: &Member| member.is_assigned() && machine(member) == own;
        let chosen = self.spec.threads_per_worker.is_some();
        let trains = matches!(self.phase, Phase::Training(_));
        if trains && !chosen && self.members.find(beside).is_some() {
            return 1;
        }
        let threads = self.threads_of(self.members.iter().map(|(id, _)| id));
        threads.get(&worker).copied().unwrap_or(1)
    }

    /// Reports the hosts on which the generation uses more threads than there are processors.
    pub(super) fn report_excess_threads(&mut self) {
        let (mut hosts, mut reported, mut threads) = (Vec::new(), Vec::new(), Vec::new());
        for (_, member, assignment) in self.members.assigned() {
            if let Some(processors) = processors(member) {
                hosts.push(member.host.as_str());
                reported.push(processors);
                threads.push(assignment.threads);
            }
        }
        self.notify_all(excess(&hosts, &reported, &threads));
    }
}

/// Returns the processors that a member may use, once it has reported them.
fn processors(member: &Member) -> Option<&Processors> {
    member.scan.as_ref().map(|scan| &scan.processors)
}

fn machine(member: &Member) -> Option<&str> {
    processors(member).map(|processors| processors.machine.as_str())
}
