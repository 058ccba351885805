//! Accumulates the step reports of all ranks into the progress, loss and throughput of the current epoch.

use std::collections::BTreeMap;
use std::time::Instant;

use coordinator_core::event::StepReport;

#[derive(Debug, Clone, PartialEq)]
pub struct CompletedStep {
    pub epoch: u32,
    pub epochs: u32,
    pub step: u64,
    pub steps: u64,
    /// The mean training loss of the epoch so far. After a resume it covers only the new steps; the workers
    /// keep the earlier sum, and add it to the loss of the whole epoch.
    pub loss: f64,
    pub images_per_second: f64,
    /// The number of this epoch's steps that the current generation has completed.
    pub made: u64,
    pub elapsed: f64,
    pub samples: u64,
}

#[derive(Debug, Clone, Copy, Default)]
struct Losses {
    samples: u64,
    sum: f64,
}

impl Losses {
    fn add(&mut self, other: Self) {
        self.samples += other.samples;
        self.sum += other.sum;
    }
}

/// The training loss of the current epoch, and the throughput of the current generation in it.
#[derive(Debug, Default)]
pub(super) struct EpochProgress {
    pub(super) epoch: u32,
    pub(super) steps: u32,
    /// The number of this epoch's steps that earlier generations completed.
    before: u32,
    pub(super) started: Option<Instant>,
    /// The summed step times of rank 0. They exceed the time since `started` if its reports arrived late.
    seconds: f64,
    samples: u64,
    /// The loss of each step, including the steps of earlier generations.
    by_step: Vec<Losses>,
    losses: Losses,
    /// The samples reported since the last step that all ranks completed.
    uncounted: u64,
    completed: BTreeMap<u32, u32>,
}

impl EpochProgress {
    pub(super) fn new(epoch: u32, completed: u32, steps: u32, world_size: u32) -> Self {
        Self {
            epoch,
            steps,
            before: completed,
            started: Some(Instant::now()),
            completed: (0..world_size).map(|rank| (rank, completed)).collect(),
            ..Self::default()
        }
    }

    /// Keeps the losses of the steps that are not repeated, if `former` is the same epoch.
    pub(super) fn after(mut self, former: &Self) -> Self {
        if former.epoch == self.epoch {
            let made = former.by_step.iter().take(self.before as usize);
            self.by_step.extend(made);
            self.by_step.iter().for_each(|step| self.losses.add(*step));
        }
        self
    }

    /// Returns the number of steps that every rank has completed.
    pub(super) fn slowest(&self) -> u32 {
        self.completed.values().copied().min().unwrap_or(0)
    }

    pub(super) fn add(
        &mut self,
        rank: u32,
        report: &StepReport,
        epochs: u32,
    ) -> Option<CompletedStep> {
        let before = self.slowest();
        self.completed.insert(rank, report.completed);
        let samples = u64::from(report.samples);
        self.samples += samples;
        self.uncounted += samples;
        let losses = Losses {
            samples,
            sum: report.loss_sum,
        };
        let made = report.completed.max(1) as usize;
        if self.by_step.len() < made {
            self.by_step.resize(made, Losses::default());
        }
        self.by_step[made - 1].add(losses);
        self.losses.add(losses);
        if rank == 0 {
            self.seconds += report.seconds;
        }
        let step = self.slowest();
        if step == before {
            return None;
        }
        let elapsed = self.started.map_or(0.0, |at| at.elapsed().as_secs_f64());
        let elapsed = elapsed.max(self.seconds);
        Some(CompletedStep {
            epoch: self.epoch,
            epochs,
            step: step.into(),
            steps: self.steps.into(),
            loss: self.losses.sum / self.losses.samples.max(1) as f64,
            images_per_second: self.samples as f64 / elapsed.max(1e-9),
            made: step.saturating_sub(self.before).into(),
            elapsed,
            samples: std::mem::take(&mut self.uncounted),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::observe::fixture::report;

    #[test]
    fn the_speed_at_the_start_of_an_epoch_is_that_of_its_steps() {
        let mut epoch = EpochProgress::new(1, 0, 10, 1);
        // The report arrives immediately after the start of the epoch.
        let step = epoch.add(0, &report(1, 1, 16, 1.0), 1).unwrap();
        assert_eq!(step.images_per_second, 16.0);
    }

    #[test]
    fn the_loss_after_a_recovery_is_that_of_all_steps_but_those_made_again() {
        let mut first = EpochProgress::new(1, 0, 10, 1);
        for (completed, loss) in [(1, 3.0), (2, 2.0), (3, 9.0)] {
            first.add(0, &report(1, completed, 16, 16.0 * loss), 1);
        }
        // The third step is repeated.
        let mut second = EpochProgress::new(1, 2, 10, 1).after(&first);
        let step = second.add(0, &report(1, 3, 16, 16.0), 1).unwrap();
        assert_eq!((step.loss, step.images_per_second), (2.0, 16.0));
        let mut next = EpochProgress::new(2, 0, 10, 1).after(&second);
        assert_eq!(next.add(0, &report(2, 1, 16, 8.0), 1).unwrap().loss, 0.5);
    }
}
