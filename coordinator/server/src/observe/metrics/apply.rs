//! Updates the metrics from the journal and the view of a run. Per-rank series exist for the ranks of the current
//! generation, or for the expected ranks before the first one. The series of a rank are removed with the rank.

use std::sync::atomic::Ordering;

use coordinator_core::Fact;
use coordinator_core::early_stopping::EarlyStoppingState;
use coordinator_core::event::{Phases, Ranked};
use coordinator_core::schedule::GroupLrs;
use report::timing::SpeedUp;
use rundir::record::JournalEntry;
use scoring::Metric;

use super::{Metrics, TRAIN, VALIDATION, add, observe, set};
use crate::net::clock::unix_seconds;
use crate::observe::view::RunView;

impl Metrics {
    /// Counts the incidents that the journal records.
    pub(in crate::observe) fn happened(&self, entry: &JournalEntry) {
        let series = &self.series;
        match entry {
            JournalEntry::Lost { .. } => add(&series.workers_lost_total, &[], 1.0),
            JournalEntry::Quarantined { .. } => add(&series.hosts_quarantined_total, &[], 1.0),
            JournalEntry::StatesDiffer { .. } => add(&series.state_mismatches_total, &[], 1.0),
            JournalEntry::Recovered { cause, seconds, .. } => {
                observe(&series.recovery_duration_seconds, &[cause], *seconds);
            }
            _ => {}
        }
    }

    /// Updates the counters and histograms that depend on `fact`, which `view` has already applied.
    pub(in crate::observe) fn update(&self, fact: &Fact, view: &RunView) {
        let series = &self.series;
        match fact {
            Fact::BadFiles(files) => add(&series.decode_errors_total, &[], files.len() as f64),
            Fact::GroupFormed { ranks, .. } => self.formed(ranks, unix_seconds()),
            Fact::Step { rank, report } => {
                let rank = &rank.to_string();
                observe(&series.step_duration_seconds, &[rank], report.seconds);
                let micro_batch = report.micro_batch.into();
                set(&series.micro_batch_samples, &[rank], micro_batch);
                // Validation is measured per epoch, not per step.
                let phases = report.phases.named().into_iter();
                for (phase, seconds) in phases.filter(|(phase, _)| *phase != VALIDATION) {
                    observe(&series.phase_duration_seconds, &[rank, phase], seconds);
                }
                if let Some(step) = view.completed() {
                    // The loss comes first: a NaN beside a counted step raises `FinetuneLossNotFinite`.
                    set(&series.loss, &[TRAIN], step.loss);
                    add(&series.steps_total, &[], 1.0);
                    add(&series.samples_total, &[TRAIN], step.samples as f64);
                    set(&series.last_step_timestamp_seconds, &[], unix_seconds());
                }
            }
            Fact::EpochEnded {
                breakdown, ranks, ..
            } => {
                let speed_up = SpeedUp::of(&view.record.epochs);
                set(
                    &series.speedup_ratio,
                    &[],
                    speed_up.map_or(f64::NAN, |speed_up| speed_up.factor),
                );
                let validated = breakdown.validation.samples;
                add(&series.samples_total, &[VALIDATION], validated as f64);
                for (rank, phases) in ranks.iter().enumerate() {
                    let labels = [&rank.to_string(), VALIDATION];
                    observe(&series.phase_duration_seconds, &labels, phases.validation);
                }
            }
            _ => {}
        }
    }

    /// Sets the gauges from `view`.
    pub(in crate::observe) fn show(&self, view: &RunView) {
        let series = &self.series;
        self.set_run_state(view.state);
        let (epoch, completed, steps) = view.position();
        for (gauge, value) in [
            (&series.generation, view.generation as f64),
            (&series.epoch, epoch.into()),
            (&series.epochs_target, view.epochs.into()),
            (&series.epoch_steps, completed.into()),
            (&series.epoch_steps_target, steps.into()),
            (&series.checkpoint_lag_steps, view.checkpoint_lag() as f64),
        ] {
            set(gauge, &[], value);
        }
        for (group, lr) in view.lrs.iter().flat_map(GroupLrs::iter) {
            set(&series.learning_rate, &[group], lr);
        }
        for worker in &view.workers {
            if let (Some(rank), Some(share)) = (worker.rank, worker.batch_share) {
                set(&series.batch_share_ratio, &[&rank.to_string()], share);
            }
        }
        for (rank, ratio) in view.stragglers.ratios().into_iter().enumerate() {
            set(&series.straggler_ratio, &[&rank.to_string()], ratio);
        }
        if let Some(epoch) = view.record.epochs.last() {
            set(&series.loss, &[VALIDATION], epoch.validation_loss);
        }
        self.show_scores(view);
        let EarlyStoppingState { best, wait } = view.record.stopping;
        let epoch = best.map_or(0, |best| best.epoch);
        set(&series.best_epoch, &[], epoch.into());
        let loss = best.map_or(f64::NAN, |best| best.loss);
        set(&series.best_validation_loss, &[], loss);
        set(&series.early_stop_wait_epochs, &[], wait.into());
    }

    /// Sets the validation metrics. Those of other objectives have no series.
    pub(in crate::observe) fn show_scores(&self, view: &RunView) {
        let (series, epoch) = (&self.series, view.record.epochs.last());
        for &metric in Metric::all_of(view.objective) {
            let (gauge, label) = match metric {
                Metric::Accuracy => (&series.accuracy_ratio, VALIDATION),
                Metric::Top5Accuracy => (&series.top_five_accuracy_ratio, VALIDATION),
                Metric::Coverage => continue,
                _ => (&series.validation_score, metric.key()),
            };
            let value = epoch.and_then(|epoch| epoch.scores.get(metric));
            set(gauge, &[label], value.unwrap_or(f64::NAN));
        }
    }

    /// Creates the series of a new generation's ranks, whose heartbeats count as just received.
    fn formed(&self, ranks: &[Ranked], now: f64) {
        self.resize(ranks.len());
        let info = &self.series.worker_info;
        info.reset();
        for (rank, worker) in ranks.iter().enumerate() {
            let labels = [
                &rank.to_string(),
                &worker.host,
                &worker.device,
                &worker.gpu_uuid,
            ];
            info.with_label_values(&labels).set(1.0);
            self.heard(rank, now);
        }
    }

    /// Creates the series of the first `ranks` ranks, and removes those of higher ranks.
    pub(super) fn resize(&self, ranks: usize) {
        let series = &self.series;
        let phases = Phases::default().named().map(|(phase, _)| phase);
        let before = self.ranks.swap(ranks, Ordering::Relaxed);
        for rank in 0..ranks {
            let rank = rank.to_string();
            series.step_duration_seconds.with_label_values(&[&rank]);
            set(&series.straggler_ratio, &[&rank], 1.0);
            series.micro_batch_samples.with_label_values(&[&rank]);
            series.batch_share_ratio.with_label_values(&[&rank]);
            for phase in phases {
                let labels = [rank.as_str(), phase];
                series.phase_duration_seconds.with_label_values(&labels);
            }
        }
        for rank in ranks..before {
            self.show_gpu(rank, None);
            let rank = rank.to_string();
            // Removal fails only if the series does not exist.
            for gauge in [
                &series.batch_share_ratio,
                &series.micro_batch_samples,
                &series.straggler_ratio,
                &series.worker_last_heartbeat_timestamp_seconds,
            ] {
                let _ = gauge.remove_label_values(&[&rank]);
            }
            // Another run may have this rank.
            if self.has_other_runs {
                continue;
            }
            let _ = series.step_duration_seconds.remove_label_values(&[&rank]);
            for phase in phases {
                let labels = [rank.as_str(), phase];
                let _ = series.phase_duration_seconds.remove_label_values(&labels);
            }
        }
    }
}
