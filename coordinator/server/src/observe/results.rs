//! The results of a run: the plots, which are prepared here and rendered by the recorder, and the final
//! summary on the console.

use std::fmt;

use coordinator_core::event::{FinishedEpoch, Outcome, StopReason};
use report::assessment::Assessment;
use report::outputs::{OutputResults, misses_baseline};
use report::plots::{curves, grid};
use report::scores::format_number;
use report::timing::StepTime;
use report::words;
use rundir::{HUB_CONFIG, MODEL_CARD, Render, StoredRun};
use scoring::Objective;

use super::Observers;
use super::mistakes;
use super::view::Data;
use crate::observe::console::Summary;
use crate::observe::metrics::{self, RunState};

#[derive(Clone, PartialEq, Default)]
pub struct Predictions {
    /// The side length of the square images, in pixels.
    pub image_size: u32,
    pub predictions: Vec<Prediction>,
}

#[derive(Clone, PartialEq, Default)]
pub struct Prediction {
    /// The image's index in the data set's file list.
    pub sample: u32,
    /// The predicted class, or else the worst-predicted label or target.
    pub predicted: u32,
    /// The probability of the predicted class or label, or the predicted number.
    pub probability: f32,
    /// The image as RGB bytes in row-major order.
    pub pixels: Vec<u8>,
}

impl Predictions {
    /// Removes the final `last` predictions and returns them.
    pub fn split_off(&mut self, last: usize) -> Self {
        let first = self.predictions.len().saturating_sub(last);
        Self {
            image_size: self.image_size,
            predictions: self.predictions.split_off(first),
        }
    }

    /// Returns a job that encodes these predictions as the file of the worst misclassifications.
    pub fn keep_mistakes(self) -> Render {
        Box::new(move || mistakes::encode(&self))
    }
}

impl fmt::Debug for Predictions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "predictions of {} images", self.predictions.len())
    }
}

impl Observers {
    pub fn draw_predictions(&self, predictions: Predictions) -> Render {
        let (objective, tiles) = (self.view.objective, self.tiles(predictions));
        Box::new(move || grid::render(objective, "Predictions on validation images", &tiles))
    }

    pub fn draw_curves(&self, outcome: &Outcome) -> Option<Render> {
        if self.view.record.epochs.is_empty() {
            return None;
        }
        let stop = match outcome {
            Ok(reason) => words::stopped(reason.label()),
            Err(_) => "failed",
        };
        let epochs = self.view.record.epochs.clone();
        let (objective, best) = (self.view.objective, self.view.record.best_epoch());
        Some(Box::new(move || {
            curves::render(objective, &epochs, best, stop)
        }))
    }

    pub fn finds_lr(&self) -> bool {
        self.setup.lr_finder.is_some()
    }

    pub fn draw_lr_finder(&self) -> Option<Render> {
        self.setup.lr_finder.as_ref()?.draw()
    }

    /// Returns the file names and contents of the model card and timm's `config.json`. A failed run has
    /// neither.
    pub fn descriptions(&self, outcome: &Outcome) -> Vec<(&'static str, String)> {
        if outcome.is_err() {
            return Vec::new();
        }
        let (about, view) = (&self.setup.card, &self.view);
        let files = [
            (MODEL_CARD, about.card(view)),
            (HUB_CONFIG, about.config(view)),
        ];
        files
            .into_iter()
            .filter_map(|(name, text)| Some((name, text?)))
            .collect()
    }

    pub fn ended(&mut self, outcome: &Outcome, files: Vec<String>, assessment: Option<Assessment>) {
        self.progress.clear();
        if let Some(traces) = self.traces.take() {
            traces.ended(outcome);
        }
        // After a successful run, missing workers no longer count as lost. After a failure, they may be its
        // cause.
        if outcome.is_ok() {
            self.view.missing = 0;
        }
        if let Some(label) = metrics::stop_label(outcome) {
            self.metrics.set_stop_reason(label);
        }
        self.view.enter(match outcome {
            Ok(_) => RunState::Finished,
            Err(_) => RunState::Failed,
        });
        self.changed = true;
        self.publish(0, 0);
        match (outcome, &self.setup.lr_finder) {
            (Ok(_), Some(finder)) => self.progress.say(&finder.summary(&self.setup.run_dir)),
            (Ok(reason), None) => self.summarise(*reason, files, assessment),
            (Err(_), _) => {}
        }
    }

    fn summarise(
        &mut self,
        reason: StopReason,
        files: Vec<String>,
        assessment: Option<Assessment>,
    ) {
        let record = &self.view.record;
        let objective = self.view.objective;
        let read = || OutputResults::read(&StoredRun::read(&self.setup.run_dir).ok()?).ok()?;
        let outputs = (!objective.has_classes()).then(read).flatten();
        self.progress.summary(&Summary {
            objective,
            outputs,
            reason,
            epochs: record.epochs.len() as u32,
            patience: self.setup.about.patience,
            lower_lrs: self.setup.lower_lrs.clone(),
            best: record.best().cloned(),
            improves: improves(&record.epochs),
            diverged: self.has_diverged(),
            test: self.view.test.clone(),
            assessment,
            seconds: (self.before + self.began.elapsed()).as_secs_f64(),
            steps: StepTime::of(&record.epochs),
            program: program(),
            is_auto: self.setup.card.setting("recipe") == "auto",
            demo: self.setup.card.is_demo,
            weights_advice: self.setup.card.weights_advice.clone(),
            unused_gpus: self.setup.unused_gpus.clone(),
            run_dir: self.setup.run_dir.clone(),
            files,
        });
    }

    /// Whether the best validation loss is more than twice that of uniform guessing, or of predicting the mean.
    fn has_diverged(&self) -> bool {
        let chance = match self.view.objective {
            Objective::SingleLabel => (self.view.data.classes.len() as f64).ln(),
            Objective::MultiLabel => std::f64::consts::LN_2,
            Objective::Regression => 1.0,
        };
        // A few extreme targets can raise the loss of a useful model.
        let is_useless = self
            .view
            .best_evaluation()
            .is_none_or(|best| misses_baseline(&best.metrics));
        let best = self.view.record.best();
        is_useless && best.is_some_and(|best| best.validation_loss > 2.0 * chance)
    }

    /// Returns the prediction and the truth of an image's output, unless the run has classes.
    fn output_caption(&self, prediction: &Prediction) -> Option<(String, grid::Detail)> {
        let (data, output) = (&self.view.data, prediction.predicted as usize);
        let truth = f64::from(
            data.targets
                .get(prediction.sample as usize)?
                .get(prediction.predicted),
        );
        let (name, value) = (data.classes.get(output)?, f64::from(prediction.probability));
        let best = self.view.best_evaluation();
        let threshold = best.and_then(|best| best.outputs.get(output)?.stats.threshold);
        let is_predicted = value >= threshold.unwrap_or(scoring::OutputStats::DEFAULT_THRESHOLD);
        let (predicted, truth, is_right) = match self.view.objective {
            Objective::Regression => (format_number(value), format_number(truth), None),
            _ if truth.is_nan() => (
                words::presence(is_predicted).into(),
                "not known".into(),
                None,
            ),
            _ => (
                words::presence(is_predicted).into(),
                words::presence(truth != 0.0).into(),
                Some(is_predicted == (truth != 0.0)),
            ),
        };
        // The name comes last, because a long caption is cut off.
        Some((
            format!("{predicted} ({name})"),
            grid::Detail::Target(truth, is_right),
        ))
    }

    fn tiles(&self, predictions: Predictions) -> Vec<grid::Tile> {
        let Data {
            classes, labels, ..
        } = &self.view.data;
        let size = predictions.image_size;
        let name = |label: u32| classes.get(label as usize).cloned().unwrap_or_default();
        let tile = |prediction: Prediction| {
            let truth = labels.get(prediction.sample as usize);
            let (predicted, detail) = self.output_caption(&prediction).unwrap_or_else(|| {
                let truth = truth.map_or_else(String::new, |label| name(*label));
                (name(prediction.predicted), grid::Detail::Truth(truth))
            });
            grid::Tile {
                pixels: prediction.pixels,
                size,
                predicted,
                detail,
                probability: prediction.probability,
            }
        };
        predictions.predictions.into_iter().map(tile).collect()
    }
}

/// Whether the last epoch's validation loss is at least 5 % below that of every earlier epoch.
fn improves(epochs: &[FinishedEpoch]) -> bool {
    let [before @ .., last] = epochs else {
        return false;
    };
    let lower = |epoch: &FinishedEpoch| last.validation_loss <= 0.95 * epoch.validation_loss;
    !before.is_empty() && before.iter().all(lower)
}

/// Returns the executable as the user typed it (`argv[0]`), so that the summary's commands can be pasted.
fn program() -> String {
    let program = std::env::args_os().next();
    let program = program.unwrap_or_else(|| "coordinator".into());
    program.to_string_lossy().into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_run_improves_as_long_as_its_last_epoch_is_clearly_the_best() {
        let epoch = |loss: &f64| FinishedEpoch {
            validation_loss: *loss,
            ..FinishedEpoch::default()
        };
        for (losses, expected) in [
            (&[][..], false),
            (&[0.5], false),
            (&[1.0, 0.5], true),
            (&[1.0, 0.5, 0.49], false),
            (&[0.5, 1.0, 0.8], false),
            (&[1.0, f64::NAN], false),
        ] {
            let epochs: Vec<FinishedEpoch> = losses.iter().map(epoch).collect();
            assert_eq!(improves(&epochs), expected, "{losses:?}");
        }
    }
}
