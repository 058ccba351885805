//! Model selection for `--model auto`: a generation scores each candidate in turn with a linear probe. Scores
//! survive the loss of a worker. Once there is a winner, this state machine ends, and a new one trains the
//! winner on the same split.

use super::Run;
use super::phase::{Pause, Phase};
use crate::event::{
    Action, Command, Fact, ProbeModel, ProbeScore, ShutdownReason, StopReason, WorkerId,
};
use crate::selection::{self, TimeLeft};
use crate::shard::epoch_order;

impl Run {
    /// Starts the linear probe of the next candidate, or ends the selection if none is left.
    pub(super) fn probe_next(&mut self) {
        let Some(split) = self.dataset.split() else {
            return;
        };
        let shuffled = epoch_order(&split.train, self.recipe.seed, 0);
        let samples = selection::sample(&shuffled, |sample| self.dataset.label(sample));
        let time = self.recipe.budget.time.map(|limit| TimeLeft {
            seconds: limit.saturating_sub(self.before + self.now).as_secs_f64(),
            images: split.train.len() + split.validation.len() + split.test.len(),
            on_gpu: self.all_scans(|scan| scan.on_gpu),
        });
        let count = samples.len();
        let Some(candidate) = self.selection.next(count, time) else {
            return self.select_winner(count, time);
        };
        let model = candidate.model.clone();
        self.send_ranks(&Command::Probe(ProbeModel {
            generation: self.generation,
            model: model.clone(),
            weights: candidate.weights.clone(),
            samples,
        }));
        self.notify(Fact::Probing {
            model,
            samples: count,
        });
        self.phase = Phase::Selecting { samples: count };
    }

    pub(super) fn on_probed(&mut self, worker: WorkerId, generation: u64, score: ProbeScore) {
        if let Phase::Selecting { samples } = self.phase
            && generation == self.generation
            && self.members.lowest_rank() == Some(worker)
        {
            self.selection.record(score, samples);
            self.probe_next();
        }
    }

    /// Handles a stop or a draining rank immediately, since a probe or a trial has no state worth saving. Returns
    /// whether there was one.
    pub(super) fn interrupt_selection(&mut self) -> bool {
        let drains = self.members.draining_ranks() > 0;
        match self.pause {
            Some(Pause::Stop(reason)) => self.close(Ok(reason), true),
            _ if drains => self.abort_generation(0),
            _ => return false,
        }
        true
    }

    fn select_winner(&mut self, samples: usize, time: Option<TimeLeft>) {
        let Some(winner) = self.selection.winner(time) else {
            return;
        };
        self.notify(Fact::ModelSelected {
            model: winner.model.clone(),
            samples,
            candidates: self.selection.scored().to_vec(),
        });
        self.end_selection();
    }

    /// Ends this state machine and shuts down the local workers. External workers lose their session, and
    /// reconnect to get the chosen settings.
    pub(super) fn end_selection(&mut self) {
        let reason = StopReason::ModelSelected;
        for worker in Vec::from_iter(self.members.filter(|member| member.local_rank.is_some())) {
            self.dismiss(worker, ShutdownReason::Ended(reason), false);
        }
        self.phase = Phase::Closed;
        self.out.push(Action::End(Ok(reason)));
    }
}
