//! Facts with as little in them as there can be.

use coordinator_core::Fact;
use coordinator_core::early_stopping::{Best, EarlyStoppingState};
use coordinator_core::event::{Confusion, FinishedEpoch, Phases, StepReport};
use coordinator_core::schedule::GroupLrs;

/// A step of one second.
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

/// An epoch of two ranks begins, or goes on after so many steps.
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

/// An epoch ends, after which `best` is the best one.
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
