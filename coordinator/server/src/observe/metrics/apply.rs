//! Facts and the view of the run as metrics. There are series for the ranks of the current generation and, before the
//! first one, for as many as the run is meant to have: a rank that is gone takes its series with
//! it.

use std::sync::atomic::Ordering;

use super::{Metrics, TRAIN, VALIDATION, add, observe, set};
use crate::net::clock::unix_seconds;
use crate::observe::view::RunView;
use coordinator_core::Fact;
use coordinator_core::early_stopping::EarlyStoppingState;
use coordinator_core::event::{Phases, Ranked};
use coordinator_core::schedule::GroupLrs;

impl Metrics {
    /// Counts what a fact says; `view` has taken it into account, and is shown by itself.
    pub(in crate::observe) fn apply(&self, fact: &Fact, view: &RunView) {
        let series = self.series();
        match fact {
            Fact::Lost { .. } => add(&series.workers_lost_total, &[], 1.0),
            Fact::HostQuarantined { .. } => add(&series.hosts_quarantined_total, &[], 1.0),
            Fact::StatesDiffer { .. } => add(&series.state_mismatches_total, &[], 1.0),
            Fact::BadFiles(bad) => add(&series.decode_errors_total, &[], bad.len() as f64),
            Fact::Recovered { cause, seconds, .. } => {
                let recoveries = &series.recovery_duration_seconds;
                observe(recoveries, &[cause.label()], *seconds);
            }
            Fact::GroupFormed { ranks, .. } => self.formed(ranks, unix_seconds()),
            Fact::Step { rank, report } => {
                let rank = &rank.to_string();
                observe(&series.step_duration_seconds, &[rank], report.seconds);
                let pieces = report.micro_batch.into();
                set(&series.micro_batch_samples, &[rank], pieces);
                // No step has a part of the validation.
                let phases = report.phases.named().into_iter();
                for (phase, seconds) in phases.filter(|(phase, _)| *phase != VALIDATION) {
                    observe(&series.phase_duration_seconds, &[rank, phase], seconds);
                }
                if let Some(step) = view.completed() {
                    add(&series.steps_total, &[], 1.0);
                    add(&series.samples_total, &[TRAIN], step.samples as f64);
                    set(&series.last_step_timestamp_seconds, &[], unix_seconds());
                }
            }
            Fact::EpochEnded {
                confusion, ranks, ..
            } => {
                let validated = confusion.samples() as f64;
                add(&series.samples_total, &[VALIDATION], validated);
                for (rank, phases) in ranks.iter().enumerate() {
                    let labels = [&rank.to_string(), VALIDATION];
                    observe(&series.phase_duration_seconds, &labels, phases.validation);
                }
            }
            _ => {}
        }
    }

    pub(in crate::observe) fn show(&self, view: &RunView) {
        let series = self.series();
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
        for (rank, ratio) in view.straggler_ratios().into_iter().enumerate() {
            set(&series.straggler_ratio, &[&rank.to_string()], ratio);
        }
        if let Some(step) = &view.last_step {
            set(&series.loss, &[TRAIN], step.loss);
        }
        if let Some(epoch) = view.record.epochs.last() {
            set(&series.loss, &[VALIDATION], epoch.validation_loss);
            let accuracy = epoch.validation_accuracy;
            set(&series.accuracy_ratio, &[VALIDATION], accuracy);
            if let Some(accuracy) = epoch.validation_top5_accuracy {
                set(&series.top_five_accuracy_ratio, &[VALIDATION], accuracy);
            }
        }
        let EarlyStoppingState { best, wait } = view.record.stopping;
        let epoch = best.map_or(0, |best| best.epoch);
        set(&series.best_epoch, &[], epoch.into());
        let loss = best.map_or(f64::NAN, |best| best.loss);
        set(&series.best_validation_loss, &[], loss);
        set(&series.early_stop_wait_epochs, &[], wait.into());
    }

    /// A generation works; all of its ranks were heard of just now.
    fn formed(&self, ranks: &[Ranked], now: f64) {
        self.resize(ranks.len());
        let info = &self.series().worker_info;
        info.reset();
        for (rank, of) in ranks.iter().enumerate() {
            let labels = [&rank.to_string(), &of.host, &of.device, &of.gpu_uuid];
            info.with_label_values(&labels).set(1.0);
            self.heard(rank, now);
        }
    }

    /// Gives each of the ranks its series, and takes those of higher ones away.
    pub(super) fn resize(&self, ranks: usize) {
        let series = self.series();
        let phases = Phases::default().named().map(|(phase, _)| phase);
        let before = self.0.ranks.swap(ranks, Ordering::Relaxed);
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
            let rank = rank.to_string();
            // It fails only for a series that is not there.
            let _ = series.step_duration_seconds.remove_label_values(&[&rank]);
            for gauge in [
                &series.batch_share_ratio,
                &series.micro_batch_samples,
                &series.straggler_ratio,
                &series.worker_last_heartbeat_timestamp_seconds,
            ] {
                let _ = gauge.remove_label_values(&[&rank]);
            }
            for phase in phases {
                let labels = [rank.as_str(), phase];
                let _ = series.phase_duration_seconds.remove_label_values(&labels);
            }
        }
    }
}
