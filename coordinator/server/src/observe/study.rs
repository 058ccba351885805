//! The observers of a study: one console, one status and one set of metrics for all its candidates. Where these have
//! room for only one run, they show the first candidate that is running.

use std::collections::BTreeMap;
use std::sync::Arc;

use coordinator_core::Fact;
use coordinator_core::warning::{Warning, WarningKind};
use input::text::printable;
use mirror::Watch;
use prometheus::Registry;
use report::leaderboard::Leaderboard;
use report::words;
use rundir::record::JournalEntry;
use rundir::study::StudyRecord;
use scoring::Objective;
use tokio::sync::watch;

use super::Dashboard;
use super::console::Progress;
use super::metrics::{Metrics, RunState, StudyCollector, WorkerState};
use super::status::{self, About, Status};

/// Returns what the console of a study should say about a fact of one of its candidates, if anything.
pub(super) fn incident_of(fact: &Fact) -> Option<JournalEntry> {
    use JournalEntry::{
        LeftOut, Lost, Quarantined, Recovered, Stalled, StatesDiffer, WithoutCumemHost, WithoutP2p,
    };
    let text = match fact {
        Fact::Timed {
            network_choice: Some(_),
            ..
        } => return JournalEntry::of(fact),
        Fact::Refused { member, reason } => format!("refused {member}: {reason}"),
        Fact::LaunchFailed { local_rank, error } => format!("local worker {local_rank} {error}"),
        _ => {
            let is_incident = |entry: &JournalEntry| {
                matches!(
                    entry,
                    Lost { .. }
                        | LeftOut { .. }
                        | Quarantined { .. }
                        | Recovered { .. }
                        | Stalled { .. }
                        | StatesDiffer { .. }
                        | WithoutP2p { .. }
                        | WithoutCumemHost { .. }
                )
            };
            return JournalEntry::of(fact).filter(is_incident);
        }
    };
    Some(JournalEntry::Warning(Warning::new(
        WarningKind::Other,
        text,
        "",
    )))
}

pub struct StudyObservers {
    pub progress: Progress,
    metrics: Metrics,
    objective: Objective,
    about: About,
    uploads: Option<Watch>,
    /// The status for the time in which no candidate is running.
    idle: Status,
    status: watch::Sender<Arc<Status>>,
    shown_metrics: watch::Sender<Option<Registry>>,
}

impl StudyObservers {
    pub fn new(
        about: About,
        objective: Objective,
        metrics: Metrics,
        progress: Progress,
        uploads: Option<Watch>,
    ) -> Self {
        let idle = Status::idle(&about, objective);
        Self {
            status: watch::Sender::new(Arc::new(idle.clone())),
            shown_metrics: watch::Sender::new(None),
            idle,
            progress,
            metrics,
            objective,
            about,
            uploads,
        }
    }

    /// Returns what to serve, given the registry of the `job`'s own metrics.
    pub fn dashboard(&self, job: Registry) -> prometheus::Result<Dashboard> {
        let registry = Registry::new();
        let candidate = self.shown_metrics.subscribe();
        registry.register(Box::new(StudyCollector { job, candidate }))?;
        let status = self.status.subscribe();
        Ok(Dashboard { status, registry })
    }

    /// Prints an entry of the study's own journal. The default console has a row for each candidate instead.
    pub fn happened(&mut self, entry: &JournalEntry) {
        let event = words::event(entry, self.objective);
        self.progress.detail(&printable(&format!(
            "{} {}",
            event.title.to_lowercase(),
            event.text
        )));
    }

    pub fn incident(&mut self, candidate: usize, entry: &JournalEntry) {
        let event = words::event(entry, self.objective);
        self.progress
            .say(&printable(&format!("candidate {}: {event}", candidate + 1)));
    }

    /// Publishes the state of the study, which has so many `workers`. Call this a few times per second.
    pub fn tick(
        &mut self,
        study: &StudyRecord,
        running: &BTreeMap<usize, Dashboard>,
        workers: usize,
    ) {
        let statuses = running
            .iter()
            .map(|(index, view)| (*index, Arc::clone(&view.status.borrow())));
        let statuses = BTreeMap::from_iter(statuses);
        let board = Leaderboard::new(study, self.objective, |index| {
            Some(activity(statuses.get(&index)?))
        });
        let shown = statuses.first_key_value();
        let mut status = shown.map_or(&self.idle, |(_, status)| status).clone();
        status.about = About {
            patience: status.about.patience,
            candidates: Some(status::leaderboard(&board, shown.map(|(index, _)| *index))),
            ..self.about.clone()
        };
        self.status.send_replace(Arc::new(status));
        self.shown_metrics
            .send_replace(running.values().next().map(|view| view.registry.clone()));

        let metrics = &self.metrics;
        metrics.show_candidates(study, |index| statuses.get(&index).map(|status| &**status));
        if !matches!(self.idle.state, RunState::Finished | RunState::Failed) {
            let states = Vec::from_iter(statuses.values().map(|status| status.state));
            metrics.show_study_state(&states);
        }
        metrics.set_workers(WorkerState::Joined, workers);
        let absent = if statuses.is_empty() {
            0
        } else {
            self.about.workers_expected.saturating_sub(workers)
        };
        metrics.set_workers(WorkerState::Lost, absent);
        metrics.set_workers(
            WorkerState::Healthy,
            statuses.values().map(|status| status.world_size).sum(),
        );
        if let Some(uploads) = &self.uploads {
            metrics.show_uploads(uploads);
            uploads
                .take_notices()
                .iter()
                .for_each(|line| self.progress.say(&printable(line)));
        }

        let ended = study
            .candidates
            .iter()
            .filter(|candidate| candidate.result.is_some())
            .count();
        let mut parts: Vec<_> = statuses
            .iter()
            .map(|(index, status)| format!("{}: {}", index + 1, activity(status)))
            .collect();
        if workers == 0 {
            parts.push("waiting for workers".to_owned());
        }
        self.progress.list_candidates(self.objective, study);
        self.progress.count_workers((workers == 0).then_some(0));
        self.progress.describe(
            "candidates",
            ended,
            study.candidates.len(),
            parts.join(", "),
        );
    }

    pub fn print_leaderboard(&mut self, study: &StudyRecord) {
        self.progress.clear();
        let board = Leaderboard::new(study, self.objective, |_| None).with_latencies(study);
        self.progress.detail(&format!("\n{}\n", board.text()));
        self.progress.conclude_study(self.objective, study);
    }

    /// Shows that the study has ended without a winner. `reason` is its label among the stop reasons, if it has one.
    pub fn ended(&mut self, study: &StudyRecord, state: RunState, reason: Option<&str>) {
        if let Some(reason) = reason {
            self.metrics.set_stop_reason(reason);
        }
        (self.idle.state, self.idle.waiting_for) = (state, None);
        self.metrics.set_run_state(state);
        self.tick(study, &BTreeMap::new(), 0);
        self.progress.clear();
    }
}

fn activity(status: &Status) -> String {
    match status.state {
        RunState::Training | RunState::Validating => {
            format!("epoch {}/{}", status.epoch, status.epochs)
        }
        state => state.label().to_owned(),
    }
}
