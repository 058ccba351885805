//! The tasks of a simulated worker, which stand in for a real worker's use of images, sockets and tensors.

use std::num::NonZeroU64;

use coordinator_core::event::{Event, Scan};
use protocol::{
    Assignment, Chunk, Decoded, EpochPlan, Locality, Phases, Prepared, RetainedState, SaveState,
    ValidationSum,
};
use worker_control::{self as worker, Done};

use super::cluster::{Blob, Cluster};
use super::fixtures::{at, correct_chunk};
use super::lineage::{Reference, State};
use super::process::{Doing, Kind, Late};
use super::ring::{Part, Ring};
use super::thread::{Result, broken};

impl Cluster {
    pub(super) fn scan(&mut self, pid: usize, memory: RetainedState) -> Result {
        let kind = self.processes[pid].kind;
        let (other, on_gpu) = (kind == Kind::OtherData, kind == Kind::OtherDevice);
        let scan = Box::new(Scan {
            fingerprint: if other { "other" } else { "same" }.to_owned(),
            classes: vec!["a".to_owned()],
            files: self.scenario.files[usize::from(other)..].to_vec(),
            device: if on_gpu { "cuda:0" } else { "cpu" }.to_owned(),
            on_gpu,
            cache: self.processes[pid].cache,
            state: memory,
            locality: Locality {
                address: "a".repeat(pid % self.scenario.machines),
                ..Locality::default()
            },
            link_address: Some(self.link_address(pid)),
            ..Scan::default()
        });
        if self.processes[pid].link.is_some() {
            self.up(pid, |worker| Event::Scanned { worker, scan });
        }
        Ok(Done::Plain)
    }

    pub(super) fn prepare(&mut self, pid: usize, order: worker::Prepare) -> Result {
        let Decoded { bad, checksums, .. } = self.decode(pid, order.samples);
        Ok(Done::Prepared(Prepared {
            bad,
            checksums,
            ..Prepared::default()
        }))
    }

    /// Decodes `samples` into the process's cache.
    pub(super) fn decode(&mut self, pid: usize, samples: Vec<u32>) -> Decoded {
        // The first sample gets no checksum, as if its file were unreadable.
        let checksums = samples.iter();
        let checksums = checksums.map(|sample| NonZeroU64::new(u64::from(*sample)));
        let is_bad = |sample: &u32| self.scenario.bad.contains(sample);
        let (bad, sound): (Vec<u32>, Vec<u32>) = samples.iter().copied().partition(is_bad);
        let cache = self.caches.entry(self.processes[pid].cache).or_default();
        cache.extend(sound);
        let bad = bad.into_iter();
        Decoded {
            bad: bad.map(|sample| (sample, "truncated".to_owned())).collect(),
            checksums: checksums.collect(),
            samples,
        }
    }

    /// Starts the rendezvous. Rank 0 creates a ring, and the other ranks find its index in the store's
    /// address.
    pub(super) fn rendezvous(&mut self, pid: usize, assignment: &Assignment) {
        let generation = assignment.generation;
        let store = assignment.store.as_deref();
        let ring = store.and_then(|address| address.rsplit_once(':')?.1.parse().ok());
        let ring = ring.unwrap_or_else(|| {
            let incarnation = self
                .session_of(pid)
                .map_or(0, |session| session.incarnation);
            let world_size = assignment.world_size;
            let fits = world_size as usize <= self.scenario.spec.max_workers;
            self.check(fits, "spares wait", world_size);
            self.rings
                .push(Ring::new(incarnation, generation, world_size));
            let ring = self.rings.len() - 1;
            let address = format!("host:{ring}");
            self.up(pid, |worker| Event::StoreListening {
                worker,
                generation,
                address,
            });
            ring
        });
        let process = &mut self.processes[pid];
        process.place = (generation, assignment.position);
        process.assignment = Some((ring, assignment.rank));
        process.is_voting = false;
        // A group that is opened after an order to leave it is aborted at once.
        if process.inbox.is_cancelled() {
            return self.done(pid, broken());
        }
        self.collective(pid, Doing::Rendezvous, Part::Rendezvous);
    }

    /// Starts the source rank's download of a checkpoint. It may be slow, so no rank may be waiting in a
    /// collective.
    pub(super) fn download(&mut self, pid: usize, assignment: &Assignment) {
        let generation = assignment.generation;
        let incarnation = self.incarnation();
        let meets =
            |ring: &Ring| Some(ring.incarnation) == incarnation && ring.generation == generation;
        let alone = !self.rings.iter().any(meets);
        self.check(alone, "no rank waits for a download", assignment);
        self.processes[pid].place = (generation, assignment.position);
        let longest = if self.one_in(8) { 20_000 } else { 200 };
        self.busy(pid, Doing::Fetching, 5, longest);
    }

    pub(super) fn fetch(&mut self, pid: usize) -> Result {
        if self.processes[pid].inbox.is_cancelled() {
            return broken();
        }
        let position = self.processes[pid].place.1;
        // A process that was suspended does not know yet that its session is cut.
        let connected = self.session_of(pid).is_some_and(|session| !session.cut);
        let found = self.disk.checkpoints.get(&position).cloned();
        let Some(checkpoint) = found.filter(|_| connected) else {
            let excused = !connected || self.disk.was_corrupt;
            let invariant = "the checkpoint of a generation exists";
            self.check(excused, invariant, position);
            return broken();
        };
        if let Some(state) = self.processes[pid].control.state_mut() {
            *state = checkpoint;
        }
        Ok(Done::Plain)
    }

    pub(super) fn broadcast(&mut self, pid: usize, assignment: &Assignment) {
        let state = self.state(pid).filter(|_| assignment.is_source()).cloned();
        if let Some(state) = &state {
            self.check_usable(state);
            let there = state.position == assignment.position;
            let invariant = "a generation begins at the position of its state";
            self.check(there, invariant, (assignment, state));
        }
        self.collective(pid, Doing::Broadcasting, Part::Broadcast(state));
    }

    pub(super) fn complete(&mut self, pid: usize, doing: Doing) -> Result {
        let Some((ring, _)) = self.processes[pid].assignment else {
            return broken();
        };
        let has_wrong_data = self.processes[pid].has_wrong_data;
        let state = self.processes[pid].control.state_mut();
        match (doing, state, &self.rings[ring].shared) {
            (Doing::Broadcasting | Doing::Reducing, ..) if has_wrong_data => {
                self.fail("no rank keeps wrong data from a collective", (pid, doing));
            }
            (Doing::Broadcasting, Some(state), Some(shared)) => state.clone_from(shared),
            (Doing::Reducing, ..) => return Ok(self.commit(pid, ring)),
            _ => {}
        }
        Ok(Done::Plain)
    }

    /// Enters the all-reduce of a step, after checking the rank's samples and position.
    pub(super) fn reduce(&mut self, pid: usize) {
        let Some((plan, index)) = self.processes[pid].step.clone() else {
            return;
        };
        let samples = local_samples(&plan, index).to_vec();
        self.read(pid, &samples, "a worker trains on what is decoded");
        self.check_groups(samples.len(), plan.global_counts[index] as usize);
        let begins = at(plan.epoch, plan.completed + index as u32);
        let position = self.state(pid).map(|state| state.position);
        let invariant = "a step begins where the state is";
        let what = format_args!("process {pid} at {position:?}, not at {begins}");
        self.check(position == Some(begins), invariant, what);
        let Some(state) = self.processes[pid].control.state_mut() else {
            return;
        };
        state.in_step = true;
        let part = Part::Step(state.position, state.mark, samples);
        self.collective(pid, Doing::Reducing, part);
    }

    /// Checks that a slice of `local` samples consists of whole ghost groups, if the run has such groups. One group
    /// also has the remainder of the `global` batch.
    fn check_groups(&mut self, local: usize, global: usize) {
        let size = self.scenario.spec.grouping.size();
        if size > 1 && local == 0 {
            self.count("slices without a ghost group");
        } else if size > 1 && local < global {
            self.count("slices of whole ghost groups");
            let is_whole = local >= size && [0, global % size].contains(&(local % size));
            let what = format_args!("{local} of {global} samples");
            self.check(is_whole, "a slice consists of whole groups", what);
        }
    }

    /// Applies a step to a rank's state once the gradients are all-reduced.
    pub(super) fn commit(&mut self, pid: usize, ring: usize) -> Done<State> {
        let Some(state) = self.processes[pid].control.state_mut() else {
            return Done::Plain;
        };
        state.apply(&self.rings[ring].reduced);
        state.loss_sum = self.scenario.reference.loss(state);
        let state = state.clone();
        self.check_state(&state);
        let nan_loss = self.scenario.reference.has_nan_loss(state.position);
        let process = &mut self.processes[pid];
        process.place.1 = state.position;
        let samples = process.step.as_mut().map_or(0, |(plan, index)| {
            *index += 1;
            plan.local_counts[*index - 1]
        });
        let seconds = self.between(1, 60) as f64 / 1e3;
        let result = worker::Stepped {
            loss_sum: if nan_loss { f64::NAN } else { samples.into() },
            micro_batch: samples,
            // The step time is random, so that load balancing varies the next epoch's per-rank batch sizes.
            seconds,
            phases: Phases::default(),
        };
        let late = &mut self.processes[pid].late.steps;
        late.push(result);
        // A device returns the result of a step while it works on the next.
        let behind = usize::from(self.scenario.results_come_late);
        Done::Stepped(late.drain(..late.len() - behind).collect())
    }

    /// Returns all results that the process's device still has pending.
    pub(super) fn settle(&mut self, pid: usize) -> Done<State> {
        let Late { steps, sums } = std::mem::take(&mut self.processes[pid].late);
        if steps.is_empty() {
            let seconds = 0.0;
            return Done::Validated { sums, seconds };
        }
        Done::Stepped(steps)
    }

    pub(super) fn validate(&mut self, pid: usize, chunk: &Chunk) -> Result {
        let loss = self
            .state(pid)
            .map(|state| self.scenario.reference.loss(state));
        self.read(pid, &chunk.samples, "a worker validates what is decoded");
        let sum = evaluated(chunk, &self.scenario.bad, loss.unwrap_or(f64::NAN));
        let late = &mut self.processes[pid].late.sums;
        late.push(sum);
        let sums = if self.scenario.results_come_late {
            Vec::new()
        } else {
            std::mem::take(late)
        };
        Ok(Done::Validated {
            sums,
            seconds: 0.05,
        })
    }

    /// Evaluates a chunk of the test set with the best weights in the run directory.
    pub(super) fn test(&mut self, pid: usize, chunk: &Chunk) -> Result {
        self.read(pid, &chunk.samples, "a worker tests what is decoded");
        let loss = self.disk.best.map(|(_, mark)| Reference::test_loss(mark));
        let bad = &self.scenario.bad;
        Ok(Done::Tested(loss.map(|loss| evaluated(chunk, bad, loss))))
    }

    pub(super) fn save(&mut self, pid: usize, what: SaveState) {
        let control = &self.processes[pid].control;
        let invariant = "a worker is asked only for a state that it has";
        let blob = match (what, control.best(), control.state()) {
            (SaveState::Best(epoch), Some(best), _) => Blob::Best(epoch, best.weights),
            (SaveState::Checkpoint, _, Some(state)) => {
                self.check_usable(state);
                Blob::Checkpoint(state.clone())
            }
            _ => self.fail(invariant, (pid, what)),
        };
        self.upload(pid, blob);
    }

    pub(super) fn state(&self, pid: usize) -> Option<&State> {
        self.processes[pid].control.state()
    }
}

/// Returns the rank's samples for step `index` of a plan.
fn local_samples(plan: &EpochPlan, index: usize) -> &[u32] {
    let before: u32 = plan.local_counts[..index].iter().sum();
    let count = plan.local_counts[index];
    &plan.samples[before as usize..(before + count) as usize]
}

/// Returns the result of a chunk in which every sample but the `bad` ones has this loss and is classified
/// correctly.
fn evaluated(chunk: &Chunk, bad: &[u32], loss: f64) -> ValidationSum {
    let positions = (0..).zip(&chunk.samples);
    let skipped = positions.filter(|(_, sample)| bad.contains(sample));
    let skipped: Vec<u32> = skipped.map(|(position, _)| position).collect();
    let sum = correct_chunk(chunk.index, chunk.samples.len() - skipped.len(), loss);
    ValidationSum { skipped, ..sum }
}
