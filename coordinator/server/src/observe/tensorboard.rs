//! Converts facts to TensorBoard entries: per-epoch and per-step scalars, the confusion matrix, and the
//! hyperparameters. Epochs and steps that are repeated replace their earlier entries.

use std::time::Instant;

use coordinator_core::Fact;
use coordinator_core::event::FinishedEpoch;
use report::plots::confusion;
use rundir::record::prefixed;
use rundir::tensorboard::{Axis, Entry, EntryValue, Settings};
use scoring::Confusion;
use scoring::{Metric, Objective};

use super::epoch_progress::CompletedStep;
use super::view::RunView;

/// The target number of points per run for each per-step scalar. TensorBoard keeps only 1000 by default, so
/// more would be wasted.
const POINTS_PER_SCALAR: u64 = 1_000;

/// Returns the tags by which the HParams dashboard compares runs.
pub fn metric_tags(objective: Objective) -> Vec<String> {
    let headline = format!("epoch/validation_{}", Metric::headline(objective).key());
    vec!["epoch/validation_loss".to_owned(), headline]
}

pub(super) struct TensorBoard {
    /// The hyperparameters, until the first epoch starts and logs them.
    settings: Option<Settings>,
    /// Whether an earlier coordinator may have logged steps that are now repeated.
    resumed: bool,
    /// The last epoch that was logged.
    epoch: u64,
    /// The last global step that was logged, counted over all epochs.
    step: u64,
    steps: u64,
    every: u64,
    window: LogWindow,
}

/// The totals accumulated since the last logged step.
struct LogWindow {
    started: Instant,
    /// The sum of rank 0's step times. It exceeds the time since `started` if the reports arrived late.
    seconds: f64,
    loss_sum: f64,
    samples: u64,
}

impl LogWindow {
    fn now() -> Self {
        Self {
            started: Instant::now(),
            seconds: 0.0,
            loss_sum: 0.0,
            samples: 0,
        }
    }
}

impl TensorBoard {
    pub(super) fn new(settings: Settings, resumed: bool) -> Self {
        Self {
            settings: Some(settings),
            resumed,
            epoch: 0,
            step: 0,
            steps: 0,
            every: 1,
            window: LogWindow::now(),
        }
    }

    /// Returns the entries to log for `fact`, which must already have been applied to `view`.
    pub(super) fn apply(&mut self, fact: &Fact, view: &RunView) -> Vec<Entry> {
        match fact {
            Fact::EpochStarted {
                epoch,
                completed,
                steps,
                ..
            } => {
                self.steps = u64::from(*steps);
                self.every = (u64::from(view.epochs) * self.steps)
                    .div_ceil(POINTS_PER_SCALAR)
                    .max(1);
                let epoch = u64::from(*epoch);
                self.begin(epoch, (epoch - 1) * self.steps + u64::from(*completed))
            }
            Fact::Step { rank, report } => {
                self.window.loss_sum += report.loss_sum;
                self.window.samples += u64::from(report.samples);
                if *rank == 0 {
                    self.window.seconds += report.seconds;
                }
                let completed = view.completed();
                completed.map_or_else(Vec::new, |step| self.completed(step))
            }
            Fact::EpochEnded {
                epoch, breakdown, ..
            } => {
                self.epoch = u64::from(epoch.epoch);
                let is_best = view.record.best_epoch() == Some(epoch.epoch);
                let mut entries = scalars(epoch);
                let confusion = breakdown.validation.confusion.as_ref().filter(|_| is_best);
                entries.extend(
                    confusion.map(|confusion| matrix(epoch.epoch, &view.data.classes, confusion)),
                );
                entries
            }
            Fact::Tested(test) => {
                let mut values = prefixed("test/", &test.scores);
                let further = test.evaluation.iter().flat_map(|all| &all.metrics);
                values.extend(
                    further.map(|(metric, estimate)| {
                        (format!("test/{}", metric.key()), estimate.value)
                    }),
                );
                values.insert("test/loss".to_owned(), test.loss);
                let entry = |(tag, value)| {
                    Axis::Epochs.entry(test.epoch.into(), EntryValue::Scalar(tag, value))
                };
                values.into_iter().map(entry).collect()
            }
            _ => Vec::new(),
        }
    }

    /// Continues logging in `epoch` after the global `step`. Returns entries that purge any later data and,
    /// on the first call, log the hyperparameters.
    fn begin(&mut self, epoch: u64, step: u64) -> Vec<Entry> {
        self.window = LogWindow::now();
        let resumed = std::mem::take(&mut self.resumed);
        let mut entries = Vec::new();
        if resumed || epoch <= self.epoch {
            entries.push(Axis::Epochs.entry(epoch, EntryValue::Restart));
        }
        if resumed || step < self.step {
            entries.push(Axis::Steps.entry(step + 1, EntryValue::Restart));
        }
        self.epoch = epoch - 1;
        self.step = step;
        let settings = self.settings.take().map(EntryValue::Settings);
        entries.extend(settings.map(|settings| Axis::Epochs.entry(0, settings)));
        entries
    }

    fn completed(&mut self, completed: &CompletedStep) -> Vec<Entry> {
        let step = (u64::from(completed.epoch) - 1) * self.steps + completed.step;
        let last = completed.step == completed.steps;
        if step < self.step + self.every && !last {
            return Vec::new();
        }
        let window = std::mem::replace(&mut self.window, LogWindow::now());
        self.step = step;
        let seconds = window.started.elapsed().as_secs_f64().max(window.seconds);
        let samples = window.samples as f64;
        let values = [
            ("step/train_loss", window.loss_sum / samples),
            ("step/images_per_second", samples / seconds.max(1e-9)),
        ];
        let entry = |(tag, value): (&str, f64)| {
            Axis::Steps.entry(step, EntryValue::Scalar(tag.to_owned(), value))
        };
        values.map(entry).into()
    }
}

fn matrix(epoch: u32, classes: &[String], counts: &Confusion) -> Entry {
    let (classes, counts) = (classes.to_vec(), counts.clone());
    let render = Box::new(move || confusion::render(&classes, &counts));
    Axis::Epochs.entry(epoch.into(), EntryValue::Drawn("confusion", render))
}

fn scalars(finished: &FinishedEpoch) -> Vec<Entry> {
    let named = |name: &str, value| (format!("epoch/{name}"), value);
    let mut values = vec![
        named("train_loss", finished.train_loss),
        named("validation_loss", finished.validation_loss),
    ];
    values.extend(prefixed("epoch/validation_", &finished.scores));
    values.push(named("images_per_second", finished.images_per_second));
    for (group, lr) in finished.lrs.iter() {
        values.push((format!("learning_rate/{group}"), lr));
    }
    let entry =
        |(tag, value)| Axis::Epochs.entry(finished.epoch.into(), EntryValue::Scalar(tag, value));
    values.into_iter().map(entry).collect()
}

#[cfg(test)]
mod tests {
    use coordinator_core::schedule::GroupLrs;

    use super::*;
    use crate::observe::fixture::{epoch_ended, epoch_started, report};

    struct Board {
        board: TensorBoard,
        view: RunView,
    }

    impl Board {
        fn new(resumed: bool) -> Self {
            Self {
                board: TensorBoard::new(Settings::default(), resumed),
                view: RunView::new(100, 1, rundir::record::RunRecord::default()),
            }
        }

        fn apply(&mut self, fact: &Fact) -> Vec<String> {
            self.view.apply(fact);
            let entries = self.board.apply(fact, &self.view).into_iter();
            let words = entries.map(|Entry { axis, step, value }| match value {
                EntryValue::Scalar(tag, value) if tag.ends_with("loss") => {
                    format!("{tag} {step}: {value}")
                }
                EntryValue::Scalar(tag, _) => format!("{tag} {step}"),
                EntryValue::Drawn(tag, _) | EntryValue::Image(tag, _) => format!("{tag} {step}"),
                EntryValue::Restart => format!("{axis:?} again from {step}"),
                EntryValue::Settings(_) => "settings".to_owned(),
            });
            words.collect()
        }

        fn start(&mut self, epoch: u32, completed: u32) -> Vec<String> {
            self.apply(&epoch_started(epoch, completed, 25, [1, 1]))
        }

        fn steps(&mut self, epoch: u32, completed: u32) -> Vec<String> {
            let report = report(epoch, completed, 1, completed.into());
            let both = [0, 1].map(|rank| self.apply(&Fact::Step { rank, report }));
            both.concat()
        }
    }

    #[test]
    fn steps_have_means_of_as_many_as_a_reader_keeps_and_the_last_of_an_epoch() {
        let mut board = Board::new(false);
        assert_eq!(board.start(1, 0), ["settings"]);
        // With 2500 steps in the run, every third step is logged.
        let mut shown = Vec::new();
        for completed in 1..=25 {
            shown.extend(board.steps(1, completed));
        }
        assert_eq!(shown.len(), 2 * 9);
        assert_eq!(shown[0], "step/train_loss 3: 2");
        assert_eq!(shown[1], "step/images_per_second 3");
        assert_eq!(shown[16], "step/train_loss 25: 25");
        assert_eq!(board.start(2, 0), [""; 0]);
        board.steps(2, 1);
        board.steps(2, 2);
        assert_eq!(board.steps(2, 3)[0], "step/train_loss 28: 2");
    }

    #[test]
    fn what_is_trained_again_is_discarded_and_nothing_before_it() {
        let again = |epochs: u32, steps: u32| {
            [("Epochs", epochs), ("Steps", steps)]
                .map(|(axis, from)| format!("{axis} again from {from}"))
        };
        let mut resumed = Board::new(true);
        let mut first = again(2, 36).to_vec();
        first.push("settings".to_owned());
        assert_eq!(resumed.start(2, 10), first);
        for completed in 11..=25 {
            resumed.steps(2, completed);
        }
        let epoch = FinishedEpoch {
            epoch: 2,
            lrs: GroupLrs::uniform(["stem", "fc"], 0.0),
            ..FinishedEpoch::default()
        };
        let breakdown = Confusion::new(2).into();
        let shown = resumed.apply(&epoch_ended(epoch, 1, breakdown));
        assert_eq!(
            shown[..2],
            ["epoch/train_loss 2: 0", "epoch/validation_loss 2: 0"]
        );
        assert_eq!(shown.last().unwrap(), "learning_rate/fc 2");
        assert_eq!(resumed.start(3, 0), [""; 0]);
        resumed.steps(3, 3);
        // A new process group that continues from the last logged step purges nothing.
        assert_eq!(resumed.start(3, 3), [""; 0]);
        assert_eq!(resumed.start(3, 1), ["Steps again from 52"]);
        assert_eq!(resumed.start(2, 0), again(2, 26));
    }
}
