//! The metrics of a study. It has one endpoint, whose series keep their names and labels: the gauges of training
//! describe the first running candidate, and all others the whole job.

use std::collections::BTreeMap;

use prometheus::Registry;
use prometheus::core::{Collector, Desc};
use prometheus::proto::{Metric, MetricFamily};
use rundir::study::StudyRecord;
use tokio::sync::watch;

use super::{Metrics, PREFIX, RunState, TRAIN, set};
use crate::observe::status::Status;

/// The beginnings of the names of the gauges that describe the whole job, after their prefix. The candidates share the
/// job's counters and histograms.
const OF_JOB: [&str; 6] = [
    "run_",
    "stop_reason",
    "workers",
    "bucket_",
    "data_",
    "candidate",
];

pub struct StudyCollector {
    pub job: Registry,
    /// The metrics of the first running candidate.
    pub candidate: watch::Receiver<Option<Registry>>,
}

impl Collector for StudyCollector {
    fn desc(&self) -> Vec<&Desc> {
        Vec::new()
    }

    fn collect(&self) -> Vec<MetricFamily> {
        let is_of_job = |name: &str| {
            OF_JOB
                .iter()
                .any(|start| name.starts_with(&format!("{PREFIX}_{start}")))
        };
        let candidate = self.candidate.borrow().clone();
        let mut of_candidate = candidate.map_or_else(Vec::new, |registry| registry.gather());
        of_candidate.retain(|family| !is_of_job(family.name()));
        let all = self.job.gather().into_iter().chain(of_candidate);
        let mut by_name = BTreeMap::from_iter(all.map(|family| (family.name().to_owned(), family)));
        // A candidate that starts or diverges must not raise `FinetuneLossNotFinite` for the job.
        if let Some(losses) = by_name.get_mut(&format!("{PREFIX}_loss")) {
            losses
                .mut_metric()
                .retain(|loss| !is_unsound_training_loss(loss));
        }
        by_name.into_values().collect()
    }
}

fn is_unsound_training_loss(loss: &Metric) -> bool {
    let mut labels = loss.get_label().iter();
    labels.any(|split| split.value() == TRAIN) && !loss.get_gauge().get_value().is_finite()
}

impl Metrics {
    /// Sets the state of a job that goes on, from those of its running candidates. The end of one is not the job's.
    pub fn show_study_state(&self, candidates: &[RunState]) {
        let busiest = [RunState::Training, RunState::Validating]
            .into_iter()
            .find(|state| candidates.contains(state));
        let all_wait = candidates.iter().all(|state| *state == RunState::Waiting);
        self.set_run_state(match busiest {
            Some(state) => state,
            None if all_wait => RunState::Waiting,
            None => RunState::Preparing,
        });
    }

    /// Shows the candidates of `study`. `running` returns the status of the one with an index, if it is training.
    pub fn show_candidates<'a>(
        &self,
        study: &StudyRecord,
        running: impl Fn(usize) -> Option<&'a Status>,
    ) {
        let series = &self.series;
        let mut counts =
            BTreeMap::from(["waiting", "running", "finished", "failed"].map(|state| (state, 0.0)));
        for (index, candidate) in study.candidates.iter().enumerate() {
            let (state, workers, progress, loss) = match (candidate.figures(), running(index)) {
                (Some(figures), _) => ("finished", 0, 1.0, figures.loss),
                _ if candidate.has_failed() => ("failed", 0, 0.0, f64::NAN),
                (None, Some(status)) => {
                    let progress = status.history.len() as f64 / f64::from(status.epochs.max(1));
                    let loss = status
                        .best
                        .as_ref()
                        .map_or(f64::NAN, |best| best.validation_loss);
                    ("running", status.world_size, progress, loss)
                }
                (None, None) => ("waiting", 0, 0.0, f64::NAN),
            };
            *counts.entry(state).or_default() += 1.0;
            let number = (index + 1).to_string();
            set(&series.candidate_info, &[&number, &candidate.name], 1.0);
            set(&series.candidate_workers, &[&number], workers as f64);
            set(&series.candidate_progress_ratio, &[&number], progress);
            set(&series.candidate_validation_loss, &[&number], loss);
        }
        for (state, count) in counts {
            set(&series.candidates, &[state], count);
        }
    }
}
