//! The training steps of an epoch: plans the shards, grants steps ahead of the slowest rank, and verifies
//! that all ranks have the same state.

use std::collections::{BTreeMap, HashSet};

use scoring::{MAX_STORED_CELLS, Metric};

use super::parts::{Member, Share};
use super::phase::{Pause, Phase, Training};
use super::{Now, Run, Scope, Work};
use crate::class_weights::ClassWeights;
use crate::event::{
    Action, Command, EpochPlan, Fact, LossCause, Position, SplitNote, StateChecksum, StepGrant,
    StepReport, StopReason, WorkerId,
};
use crate::schedule::Epoch;
use crate::shard::{Chunk, epoch_order, shard, validation_chunks};
use crate::split::Flip;

/// The number of images to which BatchNorm's statistics are adapted before a head is fitted.
const ADAPTATION_IMAGES: usize = 256;

/// How long validation may take while all ranks are draining. They exit 20 seconds after their signal, and need most
/// of that time to upload a checkpoint.
const DRAINING_VALIDATION: Now = Now::from_secs(3);

/// Makes the `chunks` ask for the logits of the `stored` samples.
fn with_logits(mut chunks: Vec<Chunk>, stored: &HashSet<u32>) -> Vec<Chunk> {
    for chunk in &mut chunks {
        let samples = chunk.samples.iter().copied();
        chunk.with_logits = samples.filter(|sample| stored.contains(sample)).collect();
    }
    chunks
}

impl Run {
    /// Starts the rest of the epoch, from the run's position.
    pub(super) fn start_epoch(&mut self) {
        let (epoch, completed) = (self.position.epoch, self.position.completed);
        let batch = self.spec.global_batch;
        let steps = self.samples_of_this_epoch().div_ceil(batch) as u32;
        let awaits_checkpoint = completed < steps && self.checkpoint_lags();
        let ahead = u32::from(!awaits_checkpoint) * self.limits.steps_ahead();
        let granted = steps.min(completed + ahead);
        for (_, assignment) in self.members.assignments_mut() {
            (assignment.stepped, assignment.before_cut) = Default::default();
        }
        self.notify_all(
            self.omitted_flips()
                .into_iter()
                .flatten()
                .map(Fact::SplitNote),
        );
        self.send_plans(granted);
        let began = self.epoch_began.filter(|(begun, ..)| *begun == epoch);
        self.epoch_began = began.or(Some((epoch, self.generation, self.now)));
        let lrs = self.spec.schedule.lrs(self.scheduled_epoch());
        let world_size = self.members.world_size() as u32;
        self.ledger.begin(self.generation, world_size, completed);
        let slices = self.balance.shares().in_groups(self.spec.grouping);
        self.notify(Fact::EpochStarted {
            epoch,
            epochs: self.history.expected(),
            completed,
            steps,
            world_size,
            slices: slices.counts(batch),
            lrs: lrs.clone(),
        });
        let is_late = awaits_checkpoint && !self.probe_is_unsaved();
        self.notify_all(is_late.then_some(Fact::AwaitingCheckpoint { epoch }));
        self.phase = Phase::Training(Training {
            steps,
            granted,
            lrs,
            awaits_checkpoint,
            started: self.now,
            step_seconds: 0.0,
            checksums: BTreeMap::new(),
            trained: None,
            searching: None,
            is_searched: false,
            gpu: protocol::GpuSummary::default(),
        });
        self.checkpoints.resume_epoch(completed);
    }

    /// Returns the place of the current epoch in the learning rate schedule, which a cut does not change.
    fn scheduled_epoch(&self) -> Epoch {
        Epoch {
            number: self.position.epoch,
            total: self.history.expected(),
            steps: self.samples_unless_cut().div_ceil(self.spec.global_batch) as u32,
        }
    }

    /// Sends each rank its plan for the rest of the epoch, starting at the run's position.
    pub(super) fn send_plans(&mut self, granted: u32) {
        let Some(split) = self.dataset.split() else {
            return;
        };
        let (epoch, completed) = (self.position.epoch, self.position.completed);
        let order = self.order_of_this_epoch(&split.train);
        let (batch, chunk) = (self.spec.global_batch, self.spec.validation_chunk);
        let steps = order.len().div_ceil(batch) as u32;
        let left = order.get(completed as usize * batch..).unwrap_or_default();
        let (schedule, scheduled) = (&self.spec.schedule, self.scheduled_epoch());
        let lrs = schedule.lrs(scheduled);
        let lr_factors = (completed..steps).map(|step| schedule.step_factor(scheduled, step));
        let lr_factors: Vec<f64> = lr_factors.collect();
        let class_weights = self.class_weights(&split.train, left);
        let batch_norm_samples = self.batch_norm_samples(&split.train);
        let adaptation_samples = match (epoch, completed) {
            (1, 0) => self.samples_for_statistics(&split.train, ADAPTATION_IMAGES),
            _ => Vec::new(),
        };
        let omitted_flips = self.omitted_flips().map(|note| note.is_some());
        let stored = self.stored_samples(&split.validation);
        let (generation, shares) = (self.generation, self.balance.shares());
        let slices = shares.in_groups(self.spec.grouping);
        for (id, assignment) in self.members.assignments_mut() {
            let rank = assignment.rank as usize;
            let shard = shard(left, batch, rank, &slices);
            let validation = validation_chunks(&split.validation, chunk, rank, shares);
            let first = validation.first().map_or(0, |chunk| chunk.index);
            assignment.completed = completed;
            assignment.report = None;
            assignment.share = Share {
                samples: shard.samples.len() as u32,
                chunks: first..first + validation.len() as u32,
            };
            let plan = EpochPlan {
                generation,
                epoch,
                completed,
                samples: shard.samples,
                local_counts: shard.local_counts,
                global_counts: shard.global_counts,
                neighbours: shard.neighbours,
                lrs: lrs.clone(),
                lr_factors: lr_factors.clone(),
                class_weights: class_weights.of_classes.clone(),
                batch_weights: class_weights.of_batches.clone(),
                batch_norm_samples: batch_norm_samples.clone(),
                adaptation_samples: adaptation_samples.clone(),
                omitted_flips,
                validation: with_logits(validation, &stored),
                granted,
            };
            self.out.push(Action::Send(id, Command::Plan(plan)));
        }
    }

    /// Returns the samples of the current epoch in their order. A learning rate sweep cycles through the `train` set
    /// until it has enough steps.
    pub(super) fn order_of_this_epoch(&self, train: &[u32]) -> Vec<u32> {
        let order = |round| epoch_order(train, self.spec.seed, round);
        let rounds = (self.position.epoch..).flat_map(order);
        rounds.take(self.samples_of_this_epoch()).collect()
    }

    /// Returns the weights of the classes, and of the batches that are `left` in the epoch. A student's soft targets have
    /// the class priors of the labelled images, whatever the unlabelled ones show, so those priors are the ones to balance.
    fn class_weights(&self, train: &[u32], left: &[u32]) -> ClassWeights {
        if !self.spec.balance_classes {
            return ClassWeights::default();
        }
        let labelled = self.dataset.len().saturating_sub(self.spec.unlabelled);
        let counts = |sample: &u32| (*sample as usize) < labelled;
        let counted: Vec<u32> = train.iter().copied().filter(counts).collect();
        let batches = left.chunks(self.spec.global_batch);
        self.dataset.class_weights(&counted, batches)
    }

    /// Returns why the horizontal and the vertical flip are left out, if they are.
    fn omitted_flips(&self) -> [Option<SplitNote>; 2] {
        [Flip::Horizontal, Flip::Vertical].map(|flip| {
            let classes = self.dataset.mirrored_by(flip)?;
            let is_optional = self.spec.optional_flips.contains(&flip);
            is_optional.then_some(SplitNote::OmittedFlip { flip, classes })
        })
    }

    /// Returns the samples of precise BN in the current epoch.
    fn batch_norm_samples(&self, train: &[u32]) -> Vec<u32> {
        match self.spec.precise_batch_norm {
            Some(precise) if precise.first_epoch <= self.position.epoch => {
                self.samples_for_statistics(train, precise.images)
            }
            _ => Vec::new(),
        }
    }

    /// Returns up to `count` samples from which to compute BatchNorm's statistics. They depend only on the seed and the
    /// split, so that all epochs are compared on equal terms.
    fn samples_for_statistics(&self, train: &[u32], count: usize) -> Vec<u32> {
        let mut samples = epoch_order(train, self.spec.seed, 0);
        samples.truncate(count);
        samples
    }

    /// Returns whether the workers report the logits of all of so many `images`, for the ranking of classes.
    pub(super) fn ranks_classes(&self, images: usize) -> bool {
        let is_needed = self.spec.metric == Some(Metric::Auroc) || !self.spec.min_recall.is_empty();
        let is_cheap = images * self.dataset.evaluator().outputs <= MAX_STORED_CELLS;
        self.spec.objective.has_classes() && (is_needed || is_cheap)
    }

    /// Returns the `validation` samples whose logits the run needs, to rank them, or to be compared with other candidates.
    fn stored_samples(&self, validation: &[u32]) -> HashSet<u32> {
        match self.spec.scope {
            _ if self.ranks_classes(validation.len()) => validation.iter().copied().collect(),
            Scope::Candidate => self.dataset.evaluator().stored_samples(validation),
            _ => HashSet::new(),
        }
    }

    /// Finishes the epoch once all ranks have reported it. Until then, grants further steps, unless the ranks
    /// must pause at a common step boundary.
    pub(super) fn train(&mut self) {
        if self
            .members
            .assigned()
            .all(|(_, _, rank)| rank.report.is_some())
        {
            return match self.must_search() {
                true => self.search_after_epoch(),
                false => self.finish_epoch(),
            };
        }
        if self.pause.is_none() && self.has_other_members() {
            self.pause = Some(Pause::Regroup);
        }
        match self.pause {
            Some(_) if self.validation_risks_the_state() => self.abort_generation(0),
            Some(pause) => self.pause_if_parked(pause),
            None if self.would_overrun() => self.cut_if_parked(),
            None => self.grant(),
        }
    }

    /// Returns whether the ranks or the coordinator might be killed before validation ends, which would lose the epoch's
    /// training.
    fn validation_risks_the_state(&self) -> bool {
        let Phase::Training(training) = &self.phase else {
            return false;
        };
        let only_validates = self.position.completed >= training.steps;
        let trained = training
            .trained
            .or(only_validates.then_some(training.started));
        let lasts = |limit| trained.is_some_and(|trained| self.now >= trained + limit);
        let is_interrupted = self.pause == Some(Pause::Stop(StopReason::Interrupted));
        lasts(DRAINING_VALIDATION) && self.members.draining_ranks() == self.members.world_size()
            || is_interrupted && lasts(self.spec.grace / 2)
    }

    /// Returns whether the membership must change: a rank is draining, or a ready worker fits into the
    /// generation.
    fn has_other_members(&self) -> bool {
        self.members.draining_ranks() > 0 || self.has_better_ranks()
    }

    /// Handles the progress of fitting the head, `done` batches so far. Fitting can take minutes and produces
    /// nothing that a checkpoint would keep, so neither a stop nor a rank that must leave waits for it.
    pub(super) fn on_fitting(&mut self, done: usize) {
        let Phase::Training(training) = &self.phase else {
            return;
        };
        if self.position != Position::start_of(1) || self.ledger.end() > 0 {
            return;
        }
        let total = protocol::steps_of_head(training.steps as usize, self.spec.global_batch);
        let done = done.min(total);
        match (self.pause, self.history.best()) {
            (Some(Pause::Stop(reason)), None) if done < total => self.close(Ok(reason), true),
            (Some(Pause::Stop(_)), _) if done < total => self.abort_generation(0),
            (Some(Pause::Stop(_)), _) => {}
            _ if done < total && self.members.draining_ranks() > 0 => self.abort_generation(0),
            _ => {
                self.notify(Fact::Fitting { done, total });
                self.shorten_fit(done, total);
            }
        }
    }

    pub(super) fn on_step(&mut self, worker: WorkerId, report: StepReport) {
        let local_rank = self.members.local_rank(worker);
        let assignment = self.members.assignment_mut(worker);
        let (Phase::Training(training), Some(assignment)) = (&mut self.phase, assignment) else {
            return;
        };
        let current = report.generation == self.generation && report.epoch == self.position.epoch;
        let possible = assignment.completed + 1..=training.granted;
        if !current || !possible.contains(&report.completed) {
            return;
        }
        let steps = f64::from(report.completed - assignment.completed);
        assignment.completed = report.completed;
        assignment.stepped.samples = assignment.stepped.samples.saturating_add(report.samples);
        assignment.stepped.phases.add(&report.phases, 1.0);
        if report.completed > self.position.completed + 1 {
            training.step_seconds = report.seconds / steps;
        }
        let (rank, finite) = (assignment.rank, report.loss_sum.is_finite());
        // The steps of a linear probe only compute a loss, and say nothing about the time of a training step.
        if !(self.spec.schedule.probes_first && report.epoch == 1) {
            self.limits.observe(Work::Step, report.seconds / steps);
            self.balance
                .observe(rank, report.samples, report.busy_seconds());
        }
        self.mark_stepped();
        self.local_workers.reset_restarts(local_rank);
        self.notify(Fact::Step { rank, report });
        if !finite {
            self.stop_early(StopReason::NonFiniteLoss);
        }
        let slowest = self.members.completed().min().unwrap_or(0);
        self.ledger.advance(slowest);
        self.checkpoints.completed(self.now, slowest);
        if let Phase::Training(training) = &mut self.phase
            && slowest >= training.steps
        {
            training.trained.get_or_insert(self.now);
        }
    }

    /// Grants all ranks a few steps beyond the position of the slowest rank, unless the epoch waits for a checkpoint.
    fn grant(&mut self) {
        let (lags, is_stranded) = (self.checkpoint_lags(), self.best_is_stranded());
        let slowest = self.members.completed().min().unwrap_or(0);
        let Phase::Training(training) = &mut self.phase else {
            return;
        };
        if training.awaits_checkpoint {
            if lags && is_stranded {
                return self.abort_generation(0);
            } else if lags {
                return;
            }
            // The wait counts neither towards the duration of the epoch nor towards the ranks' timeouts.
            (training.awaits_checkpoint, training.started) = (false, self.now);
            for (_, assignment) in self.members.assignments_mut() {
                assignment.since = self.now;
            }
        }
        let granted = training.steps.min(slowest + self.limits.steps_ahead());
        if granted > training.granted {
            training.granted = granted;
            self.send_ranks(&Command::Grant(StepGrant {
                generation: self.generation,
                epoch: self.position.epoch,
                granted,
            }));
        }
    }

    /// Applies `pause` once all ranks have completed their granted steps. If the epoch's last step is already
    /// granted, the barrier at the end of the epoch applies it instead.
    fn pause_if_parked(&mut self, pause: Pause) {
        let Phase::Training(Training { steps, granted, .. }) = self.phase else {
            return;
        };
        if granted >= steps || self.members.completed().any(|done| done < granted) {
            return;
        }
        self.position.completed = granted;
        match pause {
            Pause::Stop(reason) => self.become_finishing(reason),
            // End the healthy generation, so that the next can form with other members.
            Pause::Regroup => self.abort_generation(0),
        }
    }

    /// Compares the ranks' state checksums once all have arrived, and evicts the ranks that disagree with the
    /// majority. Without a majority, all are evicted and the run continues from a checkpoint.
    pub(super) fn on_checksum(&mut self, worker: WorkerId, report: StateChecksum) {
        let ranks = self.members.world_size();
        let current = report.generation == self.generation
            && report.epoch == self.position.epoch
            && self.members.get(worker).is_some_and(Member::is_assigned);
        let Phase::Training(training) = &mut self.phase else {
            return;
        };
        if !current || report.completed > training.granted {
            return;
        }
        let checksums = training.checksums.entry(report.completed).or_default();
        checksums.insert(worker, report.checksum);
        if checksums.len() < ranks {
            return;
        }
        let (agreeing, others) = majority_vote(checksums);
        training.checksums = training.checksums.split_off(&(report.completed + 1));
        if others.is_empty() {
            return;
        }
        let position = Position {
            epoch: report.epoch,
            completed: report.completed,
        };
        let members = others.iter().filter_map(|worker| self.info(*worker));
        self.notify(Fact::StatesDiffer {
            position,
            members: members.collect(),
            agreeing,
        });
        for worker in others {
            self.evict(worker, LossCause::StateDiffers(position));
        }
    }
}

/// Returns the number of ranks that share the majority checksum (0 without a majority), and all other
/// workers.
fn majority_vote(checksums: &BTreeMap<WorkerId, u64>) -> (usize, Vec<WorkerId>) {
    let mut votes: BTreeMap<u64, usize> = BTreeMap::new();
    for checksum in checksums.values() {
        *votes.entry(*checksum).or_default() += 1;
    }
    let mut others = checksums.clone();
    others.retain(|_, checksum| 2 * votes[checksum] <= checksums.len());
    (checksums.len() - others.len(), others.into_keys().collect())
}
