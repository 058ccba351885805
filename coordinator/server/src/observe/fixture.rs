//! Minimal [`Fact`]s and step reports for the observers' tests.

use coordinator_core::early_stopping::{Best, EarlyStoppingState};
use coordinator_core::event::{
    Backend, FinishedEpoch, MemberInfo, Phases, Precision, Ranked, StepReport,
};
use coordinator_core::schedule::GroupLrs;
use coordinator_core::{Fact, WorkerId};
use scoring::{Evaluation, Objective, Predictions, Targets};

use super::view::RunView;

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

/// Returns the fact that `epoch` has ended, with `best` as the best epoch so far, at a loss of 0.25.
pub(super) fn epoch_ended(epoch: FinishedEpoch, best: u32, validation: Evaluation) -> Fact {
    let best = Best {
        epoch: best,
        loss: 0.25,
    };
    Fact::EpochEnded {
        stopping: EarlyStoppingState {
            best: Some(best),
            wait: epoch.epoch - best.epoch,
        },
        epoch,
        breakdown: Box::new(validation.into()),
        ranks: Vec::new(),
    }
}

/// Returns a run after its first epoch, with the one output `rust`. Its mAP is 5/6, or its MAE 1.25.
pub(super) fn run_without_classes(objective: Objective) -> RunView {
    let targets = [1.0, 0.0, 1.0, 0.0].map(|truth| Targets::from_iter([(0, truth)]));
    let predictions = Predictions {
        objective,
        samples: (0..).zip(&targets).collect(),
        outputs: &[3.0, 2.0, 1.0, -1.0],
    };
    let evaluation = predictions.calibrate(&scoring::moments(targets.iter(), 1));
    let epoch = FinishedEpoch {
        epoch: 1,
        scores: evaluation.scores(),
        ..FinishedEpoch::default()
    };
    let mut view = RunView::new(1, 1, Default::default());
    view.objective = objective;
    view.data.classes = vec!["rust".to_owned()];
    view.apply(&epoch_ended(epoch, 1, evaluation.bootstrap()));
    view
}

pub(super) fn member(worker: u64, rank: Option<u32>) -> MemberInfo {
    MemberInfo {
        worker: WorkerId(worker),
        host: "host".to_owned(),
        rank,
        local_rank: None,
    }
}

/// Returns the fact that a process group has formed, with one GPU on each of `hosts`.
pub(super) fn group(generation: u64, hosts: &[&str]) -> Fact {
    let holder = |(rank, host): (usize, &&str)| Ranked {
        worker: WorkerId(rank as u64),
        host: (*host).to_owned(),
        device: "cuda:0".to_owned(),
        gpu_uuid: format!("GPU-{host}"),
    };
    Fact::GroupFormed {
        generation,
        ranks: hosts.iter().enumerate().map(holder).collect(),
        backend: Backend::Nccl,
        precision: Precision::Bf16,
    }
}
