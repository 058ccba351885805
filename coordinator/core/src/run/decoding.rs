//! Divides the image decoding among the workers, and then splits the decodable images into sets.
//!
//! Workers that share an image cache each decode a part of the images. A run that streams decodes only a spot
//! check of each external worker's copy here: see `streaming`.

use std::collections::{BTreeMap, BTreeSet};

use super::copies::Conflict;
use super::parts::{Decoding, Member, Readiness};
use super::{Phase, Run, Scope, Work};
use crate::event::{
    Command, DataError, Decoded, Fact, Prepared, RefusalReason, Report, RunError, WorkerId,
};
use crate::shard::Shares;
use crate::split::SplitState;

impl Run {
    /// Returns whether all expected workers have reached `level`. A resumed run waits for the full number of
    /// workers only until the rejoin timeout, and no run beyond its time limit.
    fn all_reached(&self, level: Readiness) -> bool {
        let staying = || self.members.values().filter(|member| !member.draining);
        let reached = staying().filter(|member| member.readiness >= level).count();
        let behind =
            |member: &Member| member.readiness > Readiness::Joined && member.readiness < level;
        let all = if self.local_workers.are_launched() {
            let mut ours = staying().filter(|member| member.local_rank.is_some());
            self.vacant_local_ranks() == 0 && ours.all(|member| member.readiness >= level)
        } else {
            // A resumed run also waits for the spares: the workers that hold the state may be the last to
            // rejoin.
            let spares = if self.resumed { self.spec.spares } else { 0 };
            reached >= self.spec.workers + spares
        };
        let waited =
            self.resumed && self.now >= self.spec.rejoin_timeout || self.is_too_late_to_start();
        reached >= self.spec.min_workers && (all || waited && !staying().any(behind))
    }

    /// Returns whether the remaining local ranks can never provide the minimum number of workers.
    fn can_never_have_enough(&self) -> bool {
        let members = self.members.values().filter(|member| !member.draining);
        self.local_workers.are_launched()
            && members.count() + self.vacant_local_ranks() < self.spec.min_workers
    }

    /// Returns whether training has not started yet because more workers are needed.
    pub(super) fn waits_for_workers(&self) -> bool {
        let waits = match self.phase {
            Phase::Gathering => !self.all_reached(Readiness::Scanned),
            Phase::Preparing => !self.all_reached(Readiness::Ready),
            _ => false,
        };
        waits && !self.can_never_have_enough()
    }

    /// Fails the run once external workers have been missing for the start timeout, or until the time limit. The time that workers take to
    /// list and decode their images does not count.
    pub(super) fn start_in_time(&mut self) {
        let required = if self.resumed {
            self.spec.min_workers
        } else {
            self.spec.workers
        };
        if self.local_workers.are_launched()
            || self.members.len() >= required
            || !self.waits_for_workers()
        {
            self.short_since = None;
            return;
        }
        let waited = self.now - *self.short_since.get_or_insert(self.now);
        let is_late = self.is_too_late_to_start()
            && waited >= self.spec.grace
            && self.members.len() < self.spec.min_workers;
        let limit = match self.spec.start_timeout {
            Some(timeout) if waited >= timeout => Some(("--start-timeout", timeout)),
            _ => self
                .spec
                .budget
                .time
                .filter(|_| is_late)
                .map(|time| ("--max-time", time)),
        };
        if let Some((flag, timeout)) = limit {
            let mut hosts = BTreeMap::new();
            for member in self.members.values() {
                *hosts.entry(member.host.clone()).or_default() += 1;
            }
            let last = self.failures.last.clone().map(Box::new);
            self.fail(RunError::StartTimeout {
                hosts,
                required,
                flag,
                timeout,
                last,
            });
        }
    }

    /// Starts decoding once all workers have scanned their data, so that local workers can share the work.
    pub(super) fn gather(&mut self) {
        if self.can_never_have_enough() {
            self.too_few();
        } else if self.all_reached(Readiness::Scanned) {
            self.become_preparing();
        }
    }

    /// Starts the decoding phase, in which the workers of each image cache divide the images among them.
    fn become_preparing(&mut self) {
        self.phase = Phase::Preparing;
        if self.streams() {
            let images = self.dataset.len();
            self.notify(Fact::Streaming { images });
        }
        let mut caches: BTreeMap<u64, Vec<WorkerId>> = BTreeMap::new();
        for (worker, member) in self.members.iter() {
            if let (Readiness::Scanned, Some(cache)) = (member.readiness, member.cache()) {
                caches.entry(cache).or_default().push(worker);
            }
        }
        for (cache, sharing) in caches {
            let (all, equal) = (self.not_decoded(cache), Shares::equal(sharing.len()));
            for (part, worker) in sharing.into_iter().enumerate() {
                let samples = equal.slice_of(&all, part).to_vec();
                self.order_decoding(worker, samples);
            }
        }
    }

    /// Returns the samples that the workers of `cache` still have to decode before they can train.
    fn not_decoded(&self, cache: u64) -> Vec<u32> {
        if !self.streams() {
            return self.dataset.not_decoded(cache);
        }
        let is_local =
            |member: &Member| member.cache() == Some(cache) && member.local_rank.is_some();
        let is_comparable =
            self.resumed || self.dataset.own_copy.is_listed() || self.spec.max_workers > 1;
        match is_comparable && self.members.find(is_local).is_none() {
            true => self.dataset.spot_check(cache),
            false => Vec::new(),
        }
    }

    /// Returns the samples that are missing from the cache of a worker that joins late.
    pub(super) fn left_to_decode(&self, worker: WorkerId) -> Vec<u32> {
        let cache = self.members.get(worker).and_then(Member::cache);
        let mut left = cache.map_or_else(Vec::new, |cache| self.not_decoded(cache));
        // Training waits for all workers, so samples that other workers are decoding can be left to them.
        if matches!(self.phase, Phase::Preparing) {
            let others = self.members.iter().filter(|(id, _)| *id != worker);
            let busy: BTreeSet<u32> = others
                .filter(|(_, member)| {
                    member.cache() == cache && member.readiness == Readiness::Preparing
                })
                .filter_map(|(_, member)| member.decoding.as_ref())
                .flat_map(|decoding| decoding.samples.iter().copied())
                .collect();
            left.retain(|sample| !busy.contains(sample));
        }
        left
    }

    pub(super) fn order_decoding(&mut self, worker: WorkerId, samples: Vec<u32>) {
        let (threads, streams) = (self.threads_to_decode(worker), self.streams());
        self.read_own_copy(worker, &samples);
        let signatures = self.signs_while_decoding();
        let Some(member) = self.members.get_mut(worker) else {
            return;
        };
        member.readiness = Readiness::Preparing;
        member.decoding = Some(Decoding {
            samples: samples.clone(),
            done: 0,
            reported: self.now,
            is_held: false,
        });
        let command = Command::Prepare {
            samples,
            streams,
            signatures,
            threads,
            has_peers: self.spec.max_workers > 1,
        };
        self.send(worker, command);
    }

    pub(super) fn on_preparing(&mut self, worker: WorkerId, done: u32) {
        if self.members.get(worker).is_some_and(Member::is_assigned) {
            return self.on_fitting(done as usize);
        }
        let member = self.members.get_mut(worker);
        if let Some(decoding) = member.and_then(|member| member.decoding.as_mut()) {
            decoding.done = done;
            let before = std::mem::replace(&mut decoding.reported, self.now);
            self.measure(Work::Decoding, before);
        }
        if !matches!(self.phase, Phase::Preparing) {
            return;
        }
        let sum = |count: fn(&Decoding) -> usize| {
            let decoding = self.members.values().filter_map(|m| m.decoding.as_ref());
            decoding.map(count).sum()
        };
        self.notify(Fact::Preparing {
            done: sum(|decoding| decoding.done as usize),
            total: sum(|decoding| decoding.samples.len()),
        });
    }

    pub(super) fn on_prepared(&mut self, worker: WorkerId, prepared: Prepared) {
        self.limits.expect_step(prepared.step);
        let member = self.members.get(worker);
        let member = member.filter(|member| member.readiness == Readiness::Preparing);
        let Some(samples) =
            member.and_then(|member| Some(member.decoding.as_ref()?.samples.clone()))
        else {
            return;
        };
        let read = Decoded {
            samples,
            checksums: prepared.checksums.clone(),
            bad: prepared.bad.clone(),
        };
        let awaited = self.check_with_own_copy(worker, &read);
        if let Some(decoding) = self
            .members
            .get_mut(worker)
            .and_then(|member| member.decoding.as_mut())
        {
            decoding.is_held = awaited.is_some();
        }
        if let Some(awaited) = awaited {
            return self
                .dataset
                .own_copy
                .hold(awaited, worker, Report::Prepared(prepared));
        }
        let Some(cache) = self.accept_files(worker, &read) else {
            return;
        };
        if self.streams() {
            self.dataset.pass_spot_check(cache, &read.samples);
            // The spot check of a newcomer defines no file, and training finds the corrupt ones.
            if self.dataset.split().is_none() {
                self.dataset.checksums.learn(cache, &read);
            }
        } else {
            self.dataset.checksums.learn(cache, &read);
            if self.signs_while_decoding() {
                (self.dataset.signatures).learn(&read.samples, prepared.signatures);
            }
            // Only the worker with the first image counts, so that the order of the reports does not matter.
            if read.samples.first() == Some(&0) && !prepared.original_size.contains(&0) {
                self.notify(Fact::OriginalSize(prepared.original_size));
            }
            self.dataset.decoded(cache, &read.samples);
            self.dataset.bad.extend(read.bad);
        }
        let caches = self.members.values().filter_map(Member::cache).collect();
        self.dataset.forget_caches_except(&caches);
        // Training may have started without this worker, and without the one that it left a part to.
        if !matches!(self.phase, Phase::Preparing) {
            let left = self.left_to_decode(worker);
            if !left.is_empty() {
                self.order_decoding(worker, left);
            }
        }
    }

    /// Makes a worker ready if it has `read` the run's files, and then returns the id of its image cache.
    fn accept_files(&mut self, worker: WorkerId, read: &Decoded) -> Option<u64> {
        self.members.get_mut(worker)?.readiness = Readiness::Ready;
        let member = self.members.get(worker)?;
        if let Some(conflict) = self.conflict(member, read) {
            self.on_other_files(worker, conflict);
            return None;
        }
        let is_judged = member.local_rank.is_none() && self.dataset.own_copy.is_listed();
        let usable = match self.dataset.unreadable(read).filter(|_| is_judged) {
            Some((_, error)) => Err(error),
            None if self.streams() => Ok(()),
            // Every member must be able to decode every sample of the split.
            None => self.dataset.check_usable(&read.bad),
        };
        if let Err(error) = usable {
            self.expel(worker, RefusalReason::Data(error));
            return None;
        }
        member.cache()
    }

    /// Refuses a worker that has decoded other files than the run's. If that fails a run before training, it does so
    /// once all files are read, so that the error counts every one that differs.
    fn on_other_files(&mut self, worker: WorkerId, conflict: Conflict) {
        let Some(member) = self.members.get(worker) else {
            return;
        };
        let retained = self.members.find(|member| member.retained.is_some());
        let begins = matches!(self.phase, Phase::Preparing) && retained.is_none();
        match (
            begins && self.fails_with_data_of(member),
            conflict.is_change,
        ) {
            (true, true) => self.fail(conflict.error.into()),
            (true, false) => self.dataset.checksums.note(&member.host, conflict.samples),
            (false, _) => self.expel(worker, RefusalReason::Data(conflict.error)),
        }
    }

    /// Splits the decodable images into training, validation and test sets, once all workers have finished
    /// decoding.
    pub(super) fn prepare(&mut self) {
        if let Some(error) = self.dataset.noted_changes() {
            let reads = |member: &Member| member.readiness == Readiness::Preparing;
            if self.members.find(reads).is_none() {
                self.fail(RunError::Data(error));
            }
            return;
        }
        if self.can_never_have_enough() {
            return self.too_few();
        }
        if !self.all_reached(Readiness::Ready) {
            return;
        }
        // A worker may have died before it decoded its part of a shared cache.
        let unfinished = self.members.iter().find_map(|(worker, member)| {
            let decodes = member.decoding.is_some() && !member.draining;
            let is_done = decodes && member.readiness == Readiness::Ready;
            let left = self.not_decoded(member.cache().filter(|_| is_done)?);
            (!left.is_empty()).then_some((worker, left))
        });
        if let Some((worker, left)) = unfinished {
            return self.order_decoding(worker, left);
        }
        let is_new = self.dataset.split().is_none();
        if is_new && self.searches_late() {
            // The split must not depend on whether there was a spot check.
            self.dataset.checksums.forget_all();
        } else if is_new && !self.signs_while_decoding() {
            if !self.dataset.signatures.are_requested() {
                let all = Vec::from_iter(0..self.dataset.len() as u32);
                self.dataset.signatures.request(&all);
            }
            if !self.collect_signatures(Member::is_available) {
                return;
            }
        }
        let files = self.dataset.new_files();
        self.notify_all(files);
        if is_new && let Err(error) = self.make_split() {
            return self.fail(RunError::Data(error));
        }
        self.notify_all(self.dataset.skipped_warning());
        let note = (self.dataset).find_fine_tuned(&self.spec, self.search_state.sample.as_ref());
        // A stored run that has trained goes on, with a warning.
        if !self.stepped
            && let Err(error) = self.dataset.check_min_recall(&self.spec)
        {
            return self.fail(RunError::Data(error));
        }
        if self.spec.scope == Scope::Split {
            return self.end_with_choice();
        }
        self.notify_all(note.map(Fact::SplitNote));
        self.become_assembling(0);
    }

    fn make_split(&mut self) -> Result<(), DataError> {
        self.spec.min_recall_among(&self.dataset.classes)?;
        let bad = match self.streams() {
            true => self.dataset.new_bad_files(),
            false => self.dataset.check_decoded(self.spec.strict_data)?,
        };
        self.notify_all(bad);
        let sets = self.dataset.divide(&self.spec)?;
        let state = match self.searches_late() {
            true => SplitState::Provisional,
            false => SplitState::Final,
        };
        let facts = self.dataset.use_sets(sets, state);
        self.notify_all(facts);
        // A resumed run takes the stored split as the sign that the sample is recorded.
        self.search_state.sample = self.dataset.trial_sample(&self.spec);
        self.notify_all(self.search_state.sample.clone().map(Fact::TrialSample));
        self.notify_all(self.dataset.split_fact());
        Ok(())
    }
}
