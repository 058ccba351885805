//! Minimal [`Fact`]s and step reports for the observers' tests.

use coordinator_core::Fact;
use coordinator_core::early_stopping::{Best, EarlyStoppingState};
use coordinator_core::event::{Confusion, FinishedEpoch, Phases, StepReport};
use coordinator_core::schedule::GroupLrs;

/// Returns the report of a step that took one second.
pub(super) fn report(epoch: u32, completed: u32, samples: u32, loss_sum: f64) -> StepReport {
    StepReport {
        generation: 1,
        epoch,
        completed,
        loss_sum,
        samples,
        micro_batch: 1,
        seconds: 1.0,
        phases: Phases::default(),
    }
}

/// Returns the fact that two ranks start an epoch, or resume it after `completed` steps.
pub(super) fn epoch_started(epoch: u32, completed: u32, steps: u32, slices: [u32; 2]) -> Fact {
    Fact::EpochStarted {
        epoch,
        epochs: 100,
        completed,
        steps,
        world_size: 2,
        slices: slices.into(),
        lrs: GroupLrs::default(),
    }
}

/// Returns the fact that `epoch` has ended, with `best` as the best epoch so far.
pub(super) fn epoch_ended(epoch: FinishedEpoch, best: Best) -> Fact {
    Fact::EpochEnded {
        stopping: EarlyStoppingState {
            best: Some(best),
            wait: epoch.epoch - best.epoch,
        },
        epoch,
        confusion: Confusion::new(2),
        ranks: Vec::new(),
    }
}
