//! The timing of steps before training, which gives the measured speed-up and the cost of the network.

use std::collections::{BTreeMap, BTreeSet};

use protocol::StepSeconds;

use super::phase::{Pause, Phase};
use super::{NetworkTiming, Run};
use crate::event::{Command, Fact, Timing, TimingPlan, WorkerId};
use crate::scaling::{Exchange, ExchangeConstraints, Network, NetworkChoice};

/// On one machine, a run is timed only if its first epochs have this many steps per rank, so that the few timed steps
/// are a small part of it.
const STEPS_PER_RANK: usize = 100;
const FIRST_EPOCHS: u32 = 5;
/// A timing that loses its process group is tried once more. It may be the cause.
const MAX_ATTEMPTS: u32 = 2;
/// The factor by which another machine must be faster than that of rank 0 to take its place. It covers the noise.
const FASTER_MACHINE: f64 = 1.25;

/// What the run has timed.
#[derive(Debug, Default)]
pub(super) struct Timer {
    attempts_left: u32,
    /// The images per second of one worker.
    pub(super) one_worker: Option<f64>,
    pub(super) network: Option<Network>,
    /// The address of the machine on which `--data-parallel one-machine` should train.
    pub(super) fastest_machine: String,
}

impl Timer {
    pub(super) fn new(one_worker: Option<f64>, fastest_machine: String) -> Self {
        Self {
            attempts_left: if one_worker.is_some() {
                0
            } else {
                MAX_ATTEMPTS
            },
            one_worker,
            network: None,
            fastest_machine,
        }
    }
}

impl Run {
    fn machines(&self) -> usize {
        BTreeSet::from_iter(
            self.members
                .assigned()
                .map(|(_, member, _)| member.address()),
        )
        .len()
    }

    /// Returns whether the network between the ranks is still to be timed.
    pub(super) fn has_untimed_network(&self) -> bool {
        let is_done = matches!(self.spec.network, NetworkTiming::Done { .. });
        self.timer.attempts_left > 0 && !is_done && self.machines() > 1
    }

    /// Returns the plan for timing the run's own steps, if that is due.
    pub(super) fn timing_before_training(&self) -> Option<TimingPlan> {
        let (spec, ranks) = (&self.spec, self.members.world_size());
        let first = self
            .position
            .epoch
            .max(1 + u32::from(spec.schedule.probes_first));
        let epochs = (spec.budget.epochs + 1).saturating_sub(first);
        let steps = epochs.min(FIRST_EPOCHS) as usize * self.steps_of_an_epoch() as usize;
        let is_long = self.timer.attempts_left > 0 && ranks > 1 && steps >= STEPS_PER_RANK * ranks;
        (spec.has_uniform_steps && epochs > 0 && (is_long || self.has_untimed_network())).then(
            || TimingPlan {
                trained_groups: spec.schedule.trained_groups(),
                batch: spec.global_batch as u32,
                ..TimingPlan::default()
            },
        )
    }

    /// Has rank 0 time the batch of `plan`. Across machines, all ranks first time the network and their slices.
    pub(super) fn become_timing(&mut self, plan: TimingPlan) {
        let (times_network, first) = (self.has_untimed_network(), self.members.lowest_rank());
        self.timer.attempts_left -= 1;
        let (grouping, batch) = (self.spec.grouping, plan.batch as usize);
        let slice = grouping.count(batch).div_ceil(self.members.world_size()) * grouping.size();
        let ranks = self
            .members
            .assigned_ids()
            .filter(|id| times_network || Some(*id) == first);
        let answers = BTreeMap::from_iter(ranks.map(|id| (id, None)));
        for worker in answers.keys().copied() {
            let plan = TimingPlan {
                generation: self.generation,
                slice: if times_network {
                    slice.min(batch) as u32
                } else {
                    0
                },
                batch: if Some(worker) == first { plan.batch } else { 0 },
                threads: self
                    .threads_of([worker].into_iter())
                    .into_values()
                    .next()
                    .unwrap_or(1),
                ..plan.clone()
            };
            self.send(worker, Command::Time(plan));
        }
        self.phase = Phase::Timing { batch, answers };
    }

    pub(super) fn on_timed(&mut self, worker: WorkerId, generation: u64, timing: Timing) {
        if let Phase::Timing { answers, .. } = &mut self.phase
            && generation == self.generation
            && let Some(answer) = answers.get_mut(&worker)
        {
            *answer = Some(timing);
        }
    }

    /// Goes on once all answers have arrived. A stop or a draining rank does not wait for them.
    pub(super) fn time(&mut self) {
        if self.members.draining_ranks() > 0 || matches!(self.pause, Some(Pause::Stop(_))) {
            return self.abort_generation(0);
        }
        let (Phase::Timing { batch, answers }, Some(first)) =
            (&self.phase, self.members.lowest_rank())
        else {
            return;
        };
        let answered = answers
            .iter()
            .map(|(worker, answer)| Some((*worker, (*answer)?)));
        let Some(timings) = answered.collect::<Option<BTreeMap<WorkerId, Timing>>>() else {
            return;
        };
        let own = timings.get(&first).copied().unwrap_or_default();
        let (fastest_machine, network) = self.network(first, &timings).unzip();
        let step = network
            .map_or(own.batch, |network| network.one_worker)
            .total();
        self.timer = Timer {
            attempts_left: 0,
            one_worker: (step > 0.0).then(|| *batch as f64 / step),
            network,
            fastest_machine: fastest_machine.unwrap_or_default(),
        };
        if let Some(one_worker_images_per_second) = self.timer.one_worker {
            self.notify(Fact::Timed {
                one_worker_images_per_second,
                network_choice: network.map(|network| self.network_choice(network)),
                fastest_machine: self.timer.fastest_machine.clone(),
            });
        }
        match self.spec.search {
            Some(_) => self.become_searching(),
            None => self.begin_training(),
        }
    }

    /// Starts the next epoch, unless the run only chooses how gradients are exchanged.
    pub(super) fn begin_training(&mut self) {
        match self.open_exchange() {
            Some(_) => self.end_with_choice(),
            None => self.start_epoch(),
        }
    }

    fn open_exchange(&self) -> Option<ExchangeConstraints> {
        match self.spec.network {
            NetworkTiming::Choose(constraints) if !self.stepped => Some(constraints),
            _ => None,
        }
    }

    /// Returns how the ranks should exchange their gradients, by the timing so far.
    pub fn exchange(&self) -> Exchange {
        let choice = self
            .timer
            .network
            .map(|network| self.network_choice(network));
        choice.map_or(self.spec.exchange, |choice| choice.exchange)
    }

    /// Returns the images per second of one worker, if that has been timed.
    pub fn one_worker(&self) -> Option<f64> {
        self.timer.one_worker
    }

    /// Returns the address of the fastest machine, and the network as compared with that machine. Only the `first` rank
    /// has timed the whole batch. Returns `None` if a part is missing.
    fn network(
        &self,
        first: WorkerId,
        timings: &BTreeMap<WorkerId, Timing>,
    ) -> Option<(String, Network)> {
        let own = timings.get(&first)?;
        let mut machines = BTreeMap::<&str, Vec<WorkerId>>::new();
        for worker in timings.keys() {
            let address = self.members.get(*worker)?.address();
            machines.entry(address).or_default().push(*worker);
        }
        let slices = || timings.values().map(|timing| &timing.slice);
        let mut steps = slices().chain([&own.batch]);
        if own.link.bytes_per_second <= 0.0 || steps.any(|step| step.passes <= 0.0) {
            return None;
        }
        let home = self.members.get(first)?.address();
        let home_crowding = self.crowding_of(machines.get(home)?);
        let against = |workers: &[WorkerId]| {
            let slice = slowest(workers.iter().map(|worker| &timings[worker].slice));
            // The workers of a machine shared its processors for the slices. For the batch, one worker has them all.
            let crowding = self.crowding_of(workers);
            let slowdown = (slice.passes / crowding) / (own.slice.passes / home_crowding);
            Network {
                machines: machines.len(),
                machine_workers: workers.len(),
                machine_speed_up: workers.len() as f64 / crowding,
                one_worker: StepSeconds {
                    passes: own.batch.passes * slowdown,
                    ..slice
                },
                slowest: slowest(slices()),
                link: own.link,
                gradient_bytes: own.gradient_bytes,
                on_gpu: self.all_scans(|scan| scan.on_gpu),
            }
        };
        let seconds = |(address, network): &(&str, Network)| {
            network.step_on_one_machine()
                * if *address == home {
                    1.0
                } else {
                    FASTER_MACHINE
                }
        };
        let all = machines
            .iter()
            .map(|(address, workers)| (*address, against(workers)));
        let (address, network) =
            all.min_by(|one, other| seconds(one).total_cmp(&seconds(other)))?;
        Some((address.to_owned(), network))
    }

    fn network_choice(&self, network: Network) -> NetworkChoice {
        let search = self.spec.search.as_ref().zip(self.job());
        let chosen = search.and_then(|(space, job)| space.network_choice(&job));
        let chosen = chosen.or_else(|| Some(network.choose(self.open_exchange()?)));
        chosen.unwrap_or(NetworkChoice {
            network,
            exchange: self.spec.exchange,
            doubles_batch: false,
            is_chosen: false,
        })
    }
}

fn slowest<'a>(steps: impl IntoIterator<Item = &'a StepSeconds>) -> StepSeconds {
    let steps = steps.into_iter().copied();
    steps
        .max_by(|one, other| one.total().total_cmp(&other.total()))
        .unwrap_or_default()
}
