//! The simulated training state, which records the steps that produced it, and the fault-free reference run.

use std::fmt;
use std::rc::Rc;

use coordinator_core::RunSpec;
use coordinator_core::budget::ValidatedEpoch;
use coordinator_core::early_stopping::{EarlyStopping, EarlyStoppingState};
use coordinator_core::event::{Position, StopReason};
use coordinator_core::shard::epoch_order;
use coordinator_core::split::{Labelled, Split};
use protocol::SplitMix64;

/// A simulated training state: its position, and every step that produced it.
#[derive(Clone, Default)]
pub(super) struct State {
    pub(super) position: Position,
    /// A hash of every sample of every step, in order, which stands in for the weights.
    pub(super) mark: u64,
    /// Whether a step is in progress, whose changes must be reverted if it fails.
    pub(super) in_step: bool,
    pub(super) loss_sum: f64,
    /// The mask of bits flipped by injected faults, which makes the checksum differ from that of other ranks.
    pub(super) flipped: u64,
    past: Option<Rc<Step>>,
}

struct Step {
    made: Position,
    samples: Rc<[u32]>,
    before: Option<Rc<Step>>,
}

impl State {
    pub(super) fn fresh() -> Self {
        Self {
            position: Position::start_of(1),
            ..Self::default()
        }
    }

    /// Returns a placeholder that a broadcast or checkpoint must overwrite. No run may continue from it.
    pub(super) fn blank() -> Self {
        Self {
            mark: u64::MAX,
            ..Self::fresh()
        }
    }

    pub(super) fn checksum(&self) -> u64 {
        self.mark ^ self.flipped
    }

    pub(super) fn apply(&mut self, samples: &[u32]) {
        self.position.completed += 1;
        let Position { epoch, completed } = self.position;
        let keys = [self.mark, epoch.into(), completed.into()];
        let keys = keys.into_iter().chain(samples.iter().map(|s| (*s).into()));
        self.mark = SplitMix64::keyed(&keys.collect::<Vec<u64>>()).next_u64();
        self.in_step = false;
        self.past = Some(Rc::new(Step {
            made: self.position,
            samples: samples.into(),
            before: self.past.take(),
        }));
    }
}

impl worker_control::State for State {
    type Weights = u64;

    fn position(&self) -> Position {
        self.position
    }

    fn loss_sum(&self) -> f64 {
        self.loss_sum
    }

    fn next_epoch(&mut self) {
        self.position = Position::start_of(self.position.epoch + 1);
    }

    fn undo_step(&mut self) {
        self.in_step = false;
    }
}

impl fmt::Debug for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let past = std::iter::successors(self.past.as_ref(), |step| step.before.as_ref());
        let mut steps =
            Vec::from_iter(past.map(|step| format!("{}: {:?}", step.made, step.samples)));
        steps.reverse();
        write!(f, "a state at {} after {steps:#?}", self.position)
    }
}

pub(super) fn losses(epochs: &[ValidatedEpoch]) -> Vec<f64> {
    epochs.iter().map(|epoch| epoch.validation_loss).collect()
}

/// The fault-free reference run, whose result every simulated run must reproduce.
#[derive(Debug)]
pub(super) struct Reference {
    pub(super) split: Split,
    pub(super) steps: u32,
    /// The samples of each step of each epoch.
    pub(super) batches: Vec<Vec<Vec<u32>>>,
    /// For each epoch, the state's mark before the first step and after each step.
    marks: Vec<Vec<u64>>,
    pub(super) validation_losses: Vec<f64>,
    pub(super) reason: StopReason,
    /// The position from which every loss is NaN.
    poison: Option<Position>,
    /// Whether each epoch is the best so far.
    always_improves: bool,
}

impl Reference {
    pub(super) fn new(
        spec: &RunSpec,
        usable: &[Labelled],
        poison: Option<Position>,
        always_improves: bool,
    ) -> Self {
        let apart = Vec::from_iter(0..=usable.last().map_or(0, |(sample, _)| *sample));
        let split = (spec.division)
            .draw(usable, &apart, spec.seed)
            .expect("there are enough samples");
        let mut reference = Self {
            steps: split.train.len().div_ceil(spec.global_batch) as u32,
            batches: Vec::new(),
            marks: Vec::new(),
            validation_losses: Vec::new(),
            reason: StopReason::MaxEpochs,
            poison,
            always_improves,
            split,
        };
        let mut state = State::fresh();
        let mut stopping = EarlyStopping::new(spec.stopping);
        for epoch in 1..=spec.budget.epochs {
            let order = epoch_order(&reference.split.train, spec.seed, epoch);
            let batches = Vec::from_iter(order.chunks(spec.global_batch).map(<[u32]>::to_vec));
            let mut marks = vec![state.mark];
            for batch in &batches {
                state.apply(batch);
                marks.push(state.mark);
            }
            reference.batches.push(batches);
            reference.marks.push(marks);
            if reference.reason == StopReason::MaxEpochs {
                let loss = reference.loss(&state);
                stopping.observe(epoch, loss, None);
                reference.validation_losses.push(loss);
                if !loss.is_finite() {
                    // The run may stop before the end of this epoch, at the step whose loss is NaN.
                    reference.reason = StopReason::NonFiniteLoss;
                } else if stopping.is_out_of_patience() {
                    reference.reason = StopReason::Patience;
                }
            }
            worker_control::State::next_epoch(&mut state);
        }
        reference
    }

    /// Returns the mark (a hash of all steps) that a correct state has at `position`.
    pub(super) fn mark(&self, position: Position) -> Option<u64> {
        let marks = self.marks.get(position.epoch as usize - 1)?;
        marks.get(position.completed as usize).copied()
    }

    /// Returns the position after the last step of `epoch`.
    pub(super) fn end_of(&self, epoch: u32) -> Position {
        let completed = self.steps;
        Position { epoch, completed }
    }

    pub(super) fn has_nan_loss(&self, position: Position) -> bool {
        self.poison.is_some_and(|poison| position >= poison)
    }

    /// Returns the validation loss of a state. An epoch has only eight possible values, so that some epochs tie.
    pub(super) fn loss(&self, state: &State) -> f64 {
        if self.has_nan_loss(state.position) {
            return f64::NAN;
        }
        let loss = SplitMix64::keyed(&[state.mark]).below(8) as f64 / 8.0;
        match self.always_improves {
            true => loss + 16.0 - f64::from(state.position.epoch),
            false => loss,
        }
    }

    /// Returns the test loss of the weights with this mark. It is an integer, so that its sums are exact.
    pub(super) fn test_loss(mark: u64) -> f64 {
        SplitMix64::keyed(&[mark, 1]).below(64) as f64
    }

    /// Returns the early stopping state after epochs with these validation losses.
    pub(super) fn replay(spec: &RunSpec, validation_losses: &[f64]) -> EarlyStoppingState {
        let mut stopping = EarlyStopping::new(spec.stopping);
        for (loss, epoch) in validation_losses.iter().zip(1..) {
            stopping.observe(epoch, *loss, None);
        }
        stopping.state()
    }
}
