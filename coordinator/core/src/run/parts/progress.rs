//! The run's progress: the validated epochs, and the completed steps of the current epoch.

use crate::budget::{Budget, ValidatedEpoch};
use crate::early_stopping::{Best, EarlyStopping, EarlyStoppingState, Rule};
use crate::event::{Span, StopReason};

/// The validated epochs in order, from which early stopping and the expected number of epochs are derived.
#[derive(Debug)]
pub(crate) struct History {
    rule: Rule,
    budget: Budget,
    validated: Vec<ValidatedEpoch>,
    stopping: EarlyStopping,
    /// An epoch that counts as the best despite an earlier, lower loss, because those weights are lost.
    preferred: Option<u32>,
}

impl History {
    pub(crate) fn new(rule: Rule, budget: Budget, validated: &[ValidatedEpoch]) -> Self {
        let mut new = Self {
            rule,
            budget,
            validated: Vec::new(),
            stopping: EarlyStopping::new(rule),
            preferred: None,
        };
        for epoch in validated {
            new.push(*epoch);
        }
        new
    }

    /// Appends the next epoch, and returns whether it is the best so far.
    pub(crate) fn push(&mut self, epoch: ValidatedEpoch) -> bool {
        self.validated.push(epoch);
        let number = self.epochs();
        let improved = self
            .stopping
            .observe(number, epoch.validation_loss, epoch.cost);
        let preferred = !improved && self.preferred == Some(number);
        if preferred {
            self.stopping
                .prefer(number, epoch.validation_loss, epoch.cost);
        }
        improved || preferred
    }

    /// Keeps only the first `epochs` epochs, and recomputes the early stopping state.
    pub(crate) fn truncate(&mut self, epochs: u32) {
        let mut validated = std::mem::take(&mut self.validated);
        validated.truncate(epochs as usize);
        self.stopping = EarlyStopping::new(self.rule);
        self.preferred = self.preferred.filter(|epoch| *epoch <= epochs);
        for epoch in validated {
            self.push(epoch);
        }
    }

    /// Makes a validated epoch the best epoch, because the weights of the better one are lost.
    pub(crate) fn prefer(&mut self, epoch: u32) {
        self.preferred = Some(epoch);
        self.truncate(self.epochs());
    }

    pub(crate) fn loss(&self, epoch: u32) -> Option<f64> {
        let at = (epoch as usize).checked_sub(1)?;
        self.validated.get(at).map(|epoch| epoch.validation_loss)
    }

    /// Returns the temperature of the weights of `epoch`.
    pub(crate) fn temperature(&self, epoch: u32) -> f64 {
        let found = (epoch as usize)
            .checked_sub(1)
            .and_then(|at| self.validated.get(at));
        found.and_then(|epoch| epoch.temperature).unwrap_or(1.0)
    }

    /// Returns whether every epoch so far has a metric or a calibrated loss. Otherwise the run goes on with the plain loss.
    pub(crate) fn all_have_costs(&self) -> bool {
        self.validated.iter().all(|epoch| epoch.cost.is_some())
    }

    pub(crate) fn epochs(&self) -> u32 {
        self.validated.len() as u32
    }

    /// Returns the expected total number of epochs, unless the run stops early.
    pub(crate) fn expected(&self) -> u32 {
        self.budget.expected(&self.validated)
    }

    pub(crate) fn best(&self) -> Option<Best> {
        self.stopping.state().best
    }

    pub(crate) fn early_stopping(&self) -> EarlyStoppingState {
        self.stopping.state()
    }

    /// Returns the reason to stop training after the validated epochs, if there is one.
    pub(crate) fn end(&self) -> Option<StopReason> {
        let last = self.validated.last()?;
        if !last.validation_loss.is_finite() {
            Some(StopReason::NonFiniteLoss)
        } else if self.stopping.is_out_of_patience() {
            Some(StopReason::Patience)
        } else if self.epochs() >= self.budget.epochs {
            Some(StopReason::MaxEpochs)
        } else {
            (self.epochs() >= self.expected()).then_some(StopReason::MaxTime)
        }
    }
}

/// The record of which generation executed which steps of the current epoch, in step order.
#[derive(Debug, Default)]
pub(crate) struct Ledger {
    pub(crate) spans: Vec<Span>,
}

impl Ledger {
    /// Starts a new span for a generation that continues from step `at`.
    pub(crate) fn begin(&mut self, generation: u64, world_size: u32, at: u32) {
        self.spans.push(Span {
            generation,
            world_size,
            first: at,
            end: at,
        });
    }

    /// Records that the current generation has completed all steps before `end`.
    pub(crate) fn advance(&mut self, end: u32) {
        if let Some(span) = self.spans.last_mut() {
            span.end = end;
        }
    }

    /// Returns the number of steps of the epoch that are known to be completed.
    pub(crate) fn end(&self) -> u32 {
        self.spans.last().map_or(0, |span| span.end)
    }

    /// Adjusts the ledger to a state that contains exactly `completed` steps of the epoch. Steps that were
    /// never reported are attributed to `generation`, with an unknown world size.
    pub(crate) fn rewind(&mut self, completed: u32, generation: u64) {
        self.spans.retain(|span| span.first < completed);
        if let Some(last) = self.spans.last_mut() {
            last.end = last.end.min(completed);
        }
        let covered = self.end();
        if covered < completed {
            self.begin(generation, 0, covered);
            self.advance(completed);
        }
    }

    /// Returns whether the spans cover all `steps` of the epoch exactly once, in order.
    pub(crate) fn is_whole(&self, steps: u32) -> bool {
        let end = self.spans.iter().try_fold(0, |at, span| {
            (span.first == at && span.end >= at).then_some(span.end)
        });
        end == Some(steps)
    }
}
