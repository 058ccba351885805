//! The barrier at the end of an epoch: aggregates the ranks' reports, and decides whether training continues.

use protocol::OutOfFold;
use scoring::{Breakdown, ChunkResult, Evaluator, Objective, Scores, ValidationOutputs};

use super::parts::{Dataset, Share};
use super::phase::{Pause, Phase, Training};
use super::{Run, Scope, Work};
use crate::calibration::Calibration;
use crate::event::{
    Command, EpochReport, EpochResult, Fact, FinishedEpoch, LossCause, Phases, Position, RunError,
    StopReason, WorkerId,
};

impl Run {
    pub(super) fn on_epoch_done(&mut self, worker: WorkerId, report: EpochReport) {
        let Phase::Training(Training { steps, trained, .. }) = self.phase else {
            return;
        };
        if report.generation != self.generation || report.epoch != self.position.epoch {
            return;
        }
        let Some(member) = self.members.get_mut(worker) else {
            return;
        };
        let Some(assignment) =
            (member.assignment.as_mut()).filter(|assignment| assignment.completed >= steps)
        else {
            return;
        };
        let chunk_size = self.spec.validation_chunk;
        if !is_complete(&report, &assignment.share, &self.dataset, chunk_size) {
            // The worker has a bug, which a restart would not fix.
            self.local_workers.close(member.local_rank);
            let epoch = self.position.epoch;
            return self.evict(worker, LossCause::WrongSamples { epoch });
        }
        let chunks = report.validation.len().max(1) as f64;
        let seconds = report.phases.validation / chunks;
        assignment.report = Some(report);
        // An upload that was requested during validation starts only now, so its timeout restarts. An upload
        // that was requested earlier is already under way.
        if trained.is_some_and(|trained| member.uploading >= Some(trained)) {
            member.uploading = Some(self.now);
        }
        self.limits.observe(Work::Validation, seconds);
    }

    /// Aggregates and records the epoch, once all ranks have reported it.
    pub(super) fn finish_epoch(&mut self) {
        self.report_decoded();
        self.report_on_split();
        let reports = self.take_reports();
        let (Phase::Training(training), Some(split)) = (&self.phase, self.dataset.split()) else {
            return;
        };
        let epoch = self.position.epoch;
        let (steps, expected) = (training.steps, split.validation.len() as u64);
        let sums = reports.iter().flat_map(|report| &report.validation);
        let skipped: u64 = sums.clone().map(|sum| sum.skipped.len() as u64).sum();
        let chunks = Vec::from_iter(split.validation.chunks(self.spec.validation_chunk));
        let chunks = Vec::from_iter(sums.clone().map(|sum| (chunks[sum.chunk as usize], sum)));
        let calibration = Calibration::of(sums).map(|fitted| self.with_role(fitted));
        let (loss, mut breakdown) = self.validate(&chunks, &reports, calibration);
        let validated = breakdown.validation.samples;
        if validated + skipped != expected || !self.ledger.is_whole(steps) {
            return self.fail(RunError::InconsistentEpoch {
                epoch,
                validated,
                expected,
                ledger: self.ledger.spans.clone(),
            });
        }
        let trained = training.trained.unwrap_or(self.now) - training.started;
        let ranks: Vec<Phases> = reports.iter().map(|report| report.phases).collect();
        let images: u64 = reports.iter().map(|report| u64::from(report.samples)).sum();
        // Every rank reports the same training loss, summed over the epoch's samples.
        let loss_sum = reports.first().map_or(f64::NAN, |report| report.loss_sum);
        let train_loss = loss_sum / self.samples_of_this_epoch() as f64;
        let finished = FinishedEpoch {
            epoch,
            train_loss,
            validation_loss: loss,
            scores: self.scores(&breakdown),
            metric: self.spec.metric,
            calibration,
            lrs: training.lrs.clone(),
            // The throughput covers only this generation, which may have trained only part of the epoch.
            images_per_second: images as f64 / trained.as_secs_f64().max(1e-9),
            one_worker_images_per_second: self.timer.one_worker,
            phases: Phases::mean(&ranks),
            gpu: training.gpu.usage(),
            seconds: (self.now - training.started).as_secs_f64(),
            regrouping_seconds: self.regrouping_seconds(training),
            run_seconds: (self.before + self.now).as_secs_f64(),
            world_size: self.members.world_size() as u32,
            generation: self.generation,
            ledger: std::mem::take(&mut self.ledger.spans),
        };
        self.mistakes.insert(epoch, breakdown.worst_samples());
        let mut improved = self.history.push((&finished).into());
        let outdated = self.best_weights.outdate(epoch, finished.validation_loss);
        if outdated && !improved && self.best_is_missing() {
            self.history.prefer(epoch);
            improved = true;
        }
        if self.spec.is_fold || improved {
            self.keep_outputs(&mut breakdown, &chunks, &reports);
        }
        let result = self.result(&finished, &breakdown, improved, &reports);
        self.notify_all(skipped_steps(epoch, &reports));
        self.notify(Fact::EpochEnded {
            epoch: finished,
            breakdown: Box::new(breakdown),
            ranks,
            stopping: self.history.early_stopping(),
        });
        let limits = self.limits.take_changed();
        self.notify_all(limits.map(Fact::Limits));
        self.send_ranks(&Command::EpochResult(result));
        let is_cut = self.report_cut();
        self.position = Position::start_of(epoch + 1);
        if improved {
            self.note_holders_of_best(epoch);
        }
        self.after_epoch(train_loss.is_finite() && loss.is_finite(), is_cut);
    }

    /// Adds the outputs by which a study compares its candidates, and from which thresholds can be chosen later.
    fn keep_outputs(
        &self,
        breakdown: &mut Breakdown,
        chunks: &[ChunkResult<'_>],
        reports: &[EpochReport],
    ) {
        let evaluator = self.dataset.evaluator();
        let has_thresholds = self.spec.objective != Objective::Regression;
        let can_choose =
            |outputs: &ValidationOutputs| has_thresholds && outputs.sampled_from.is_none();
        let is_compared = self.spec.is_fold || self.spec.scope == Scope::Candidate;
        breakdown.outputs =
            (evaluator.validation_outputs(chunks)).filter(|own| is_compared || can_choose(own));
        if let Some(own) = out_of_fold(reports).filter(|_| breakdown.cross_validated.is_some()) {
            let pooled = [&[(&own.samples[..], &own.sum)], chunks].concat();
            breakdown.cross_validated_outputs =
                evaluator.validation_outputs(&pooled).filter(can_choose);
        }
    }

    /// Records whether the loss after temperature scaling chooses the best epoch.
    fn with_role(&self, fitted: Calibration) -> Calibration {
        Calibration {
            chooses_epoch: self.spec.compares_calibrated_loss && self.history.all_have_costs(),
            ..fitted
        }
    }

    /// Returns the validation loss and the evaluations of the `chunks` in these `reports`.
    fn validate(
        &self,
        chunks: &[ChunkResult<'_>],
        reports: &[EpochReport],
        calibration: Option<Calibration>,
    ) -> (f64, Breakdown) {
        // The probe's folds were drawn before a late search, so the copies of an image may give its target away.
        let out_of_fold = out_of_fold(reports).filter(|_| !self.streams());
        let evaluator = Evaluator {
            min_recall: &self
                .spec
                .min_recall_among(&self.dataset.classes)
                .unwrap_or_default(),
            ..self.dataset.evaluator()
        };
        let temperature = calibration.map_or(1.0, |fitted| fitted.temperature);
        evaluator.validate(
            chunks,
            out_of_fold,
            &self.dataset.duplicate_pairs,
            temperature,
        )
    }

    /// Returns the metrics that an epoch records: those of its objective, and the one that chooses the best epoch.
    fn scores(&self, Breakdown { validation, .. }: &Breakdown) -> Scores {
        let chosen = self
            .spec
            .metric
            .and_then(|metric| Some((metric, validation.value(metric)?)));
        validation.scores().iter().chain(chosen).collect()
    }

    /// Returns the time that the current epoch had taken when this generation's `training` of it started.
    fn regrouping_seconds(&self, training: &Training) -> f64 {
        match self.epoch_began {
            Some((_, generation, began)) if generation != self.generation => {
                (training.started - began).as_secs_f64()
            }
            _ => 0.0,
        }
    }

    /// Records which members hold the weights of the new best `epoch`.
    fn note_holders_of_best(&mut self, epoch: u32) {
        self.best_weights.awaited.forget();
        for member in self.members.values_mut() {
            // A member without a rank may hold weights of the same epoch from before a rollback.
            member.best = (member.is_assigned() || member.best == Some(epoch)).then_some(epoch);
        }
    }

    /// Returns the epoch's result for the ranks, including the metadata for the file of the best weights.
    fn result(
        &self,
        epoch: &FinishedEpoch,
        breakdown: &Breakdown,
        improved: bool,
        reports: &[EpochReport],
    ) -> EpochResult {
        let chunk_size = self.spec.validation_chunk;
        let centroids = improved
            .then(|| self.dataset.class_centroids(reports, chunk_size))
            .flatten();
        EpochResult {
            epoch: epoch.epoch,
            improved,
            validation_loss: epoch.validation_loss,
            temperature: epoch.calibration.map(|calibration| calibration.temperature),
            unknown_below: centroids.as_ref().map(|centroids| centroids.threshold),
            known: centroids.map_or_else(Vec::new, |centroids| centroids.directions),
            output_stats: breakdown.validation.output_stats(),
        }
    }

    /// Takes the ranks' epoch reports, ordered by rank.
    fn take_reports(&mut self) -> Vec<EpochReport> {
        let mut ranks = Vec::from_iter(self.members.assignments_mut().map(|(_, rank)| rank));
        ranks.sort_by_key(|assignment| assignment.rank);
        ranks
            .iter_mut()
            .filter_map(|assignment| {
                let mut report = assignment.report.take()?;
                report.samples = report.samples.saturating_add(assignment.before_cut.samples);
                report.phases.add(&assignment.before_cut.phases, 1.0);
                Some(report)
            })
            .collect()
    }

    /// Ends training, re-forms the process group with other members, or starts the next epoch.
    fn after_epoch(&mut self, finite: bool, is_cut: bool) {
        let saves = !(finite && self.skips_saving());
        if saves {
            self.ask_for_best();
        }

        let paused = match self.pause {
            Some(Pause::Stop(reason)) => Some(reason),
            _ => None,
        };
        let end = match self.history.end() {
            None | Some(StopReason::MaxEpochs) if is_cut => Some(StopReason::MaxTime),
            end => end,
        };
        let broken = (!finite).then_some(StopReason::NonFiniteLoss);
        if let Some(reason) = broken.or(end).or(paused) {
            if self.pause != Some(Pause::Stop(reason)) {
                self.notify(Fact::Stopping(reason));
            }
            return self.become_finishing(reason);
        }
        if saves {
            self.checkpoints.finish_epoch(self.now);
        }
        if self.pause == Some(Pause::Regroup) {
            self.abort_generation(0);
        } else {
            if let Some(change) = self.balance.rebalance(self.spec.global_batch) {
                let epoch = self.position.epoch;
                self.notify(Fact::Rebalanced { epoch, change });
            }
            self.start_epoch();
        }
    }
}

/// Returns the fact that steps of `epoch` were skipped, if any were. All ranks skip the same steps.
pub(super) fn skipped_steps<'a>(
    epoch: u32,
    reports: impl IntoIterator<Item = &'a EpochReport>,
) -> Option<Fact> {
    let steps = reports
        .into_iter()
        .map(|report| report.skipped_steps)
        .max()?;
    (steps > 0).then_some(Fact::StepsSkipped { epoch, steps })
}

/// Returns whether the report covers exactly the training samples and validation chunks assigned to the rank.
fn is_complete(report: &EpochReport, share: &Share, dataset: &Dataset, chunk_size: usize) -> bool {
    let chunks = report.validation.iter().map(|sum| sum.chunk);
    let validation = dataset.split().map_or(&[][..], |split| &split.validation);
    report.samples == share.samples
        && chunks.eq(share.chunks.clone())
        && dataset.evaluator().accepts_out_of_fold(&report.out_of_fold)
        && report.validation.iter().all(|sum| {
            let samples = validation.chunks(chunk_size).nth(sum.chunk as usize);
            samples.is_some_and(|samples| dataset.evaluator().accepts(samples, sum))
        })
}

/// Returns a linear probe's predictions of its training images, which one rank reports.
fn out_of_fold(reports: &[EpochReport]) -> Option<&OutOfFold> {
    let mut all = reports.iter().map(|report| &*report.out_of_fold);
    all.find(|predictions| !predictions.samples.is_empty())
}
