//! The results of a run: the plots, which are prepared here and rendered by the recorder, and the final
//! summary on the console.

use std::collections::BTreeSet;
use std::fmt;
use std::path::Path;

use coordinator_core::budget::ValidatedEpoch;
use coordinator_core::event::{FinishedEpoch, Outcome, Precision, StopReason};
use coordinator_core::search;
use models::Readout;
use report::assessment::Assessment;
use report::leaderboard::ensemble_advice;
use report::plots::{curves, grid};
use report::timing::{SpeedUp, StepTime};
use report::wording::Wording;
use report::words;
use rundir::record::{JournalEntry, JournalLine};
use rundir::study::StudyRecord;
use rundir::surplus::JobSize;
use rundir::tensorboard::{Axis, EntryValue};
use rundir::{
    CURVES, ENSEMBLE, HUB_CONFIG, INPUTS, Job, LR_FINDER, LargeFile, MISTAKES, MODEL_CARD,
    PREDICTIONS, Render, StoredRun, WARNINGS, Warnings,
};

use super::model_card::{About, Course};
use super::{LrFinder, Observers, mistakes};
use crate::observe::console::Summary;
use crate::observe::metrics::{self, RunState};
use crate::observe::view::{Test, WorkerView};

#[derive(Clone, PartialEq, Default)]
pub struct Predictions {
    /// The side length of the square images, in pixels.
    pub image_size: u32,
    pub predictions: Vec<Prediction>,
    /// A JPEG of some images as the model sees them. It may be empty.
    pub inputs: Vec<u8>,
}

#[derive(Clone, PartialEq, Default)]
pub struct Prediction {
    /// The image's index in the data set's file list.
    pub sample: u32,
    /// The predicted class, or else the worst-predicted label or target.
    pub predicted: u32,
    /// The probability of the predicted class or label, or the predicted number.
    pub probability: f32,
    /// The image under its heat map, as RGB bytes in row-major order.
    pub pixels: Vec<u8>,
    /// The image alone.
    pub plain: Vec<u8>,
}

impl fmt::Debug for Predictions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "predictions of {} images", self.predictions.len())
    }
}

impl Observers {
    /// Returns the files for `shown`: the grid, and the images of the last `worst` predictions, which are the
    /// worst mistakes.
    pub fn prediction_files(&self, mut shown: Predictions, worst: usize) -> Vec<LargeFile> {
        let first = shown.predictions.len().saturating_sub(worst);
        let worst = Predictions {
            image_size: shown.image_size,
            predictions: shown.predictions.split_off(first),
            ..Predictions::default()
        };
        let inputs = std::mem::take(&mut shown.inputs);
        let (objective, tiles) = (self.view.objective, self.tiles(shown));
        let grid = move || grid::render(objective, "Predictions on validation images", &tiles);
        let mut files = vec![
            LargeFile::Image(PREDICTIONS, Box::new(grid)),
            LargeFile::Image(MISTAKES, Box::new(move || mistakes::encode(&worst))),
        ];
        if !inputs.is_empty() {
            files.insert(0, LargeFile::Image(INPUTS, Box::new(move || Ok(inputs))));
        }
        if let (Some(_), Some(best)) = (&self.tensorboard, self.view.record.best()) {
            // The recorder draws the grid before it writes this entry.
            let image = EntryValue::Image("predictions", PREDICTIONS);
            let entry = Axis::Epochs.entry(best.epoch.into(), image);
            files.push(LargeFile::Events(vec![entry]));
        }
        files
    }

    /// Returns the jobs that write a run's plots and, unless it has failed, the files that describe its model.
    pub fn final_files(&self, outcome: &Outcome) -> Vec<Job> {
        let image = |name, render: Render| Job::File(LargeFile::Image(name, render));
        let (view, mut jobs) = (&self.view, Vec::new());
        if view.record.epochs.len() > 1 {
            let stop = match outcome {
                Ok(reason) => words::stopped(reason.label()),
                Err(_) => "failed",
            };
            let epochs = view.record.epochs.clone();
            let (objective, best) = (view.objective, view.record.best_epoch());
            let render = move || curves::render(objective, &epochs, best, stop);
            jobs.push(image(CURVES, Box::new(render)));
        }
        let sweep = self.setup.lr_finder.as_ref().and_then(LrFinder::draw);
        jobs.extend(sweep.map(|render| image(LR_FINDER, render)));
        if outcome.is_ok() {
            jobs.extend(self.description(JournalEntry::ended(outcome)));
        }
        jobs
    }

    /// Returns the job that writes the warnings, the model card and timm's `config.json`, if there are best weights.
    /// The journal gets the run's `end` only after these files, but their warnings depend on it.
    fn description(&self, end: JournalEntry) -> Option<Job> {
        let (about, view) = (self.setup.card.clone(), &self.view);
        let (epoch, seen) = (view.record.best_epoch()?, view.results.clone()?);
        let (config, images, epochs) = (
            about.config(view),
            view.data.images[0],
            view.record.epochs.len(),
        );
        Some(Job::Description(Box::new(move |run_dir| {
            let stored = StoredRun::read(run_dir).ok().and_then(|mut run| {
                run.record.events.push(JournalLine::now(end));
                Assessment::read(&run).ok()?
            });
            let results = stored.unwrap_or(seen);
            let warnings = serde_json::json!(Warnings::new(epoch, results.warnings()));
            let card = about.card(
                &results,
                Course {
                    images,
                    epochs,
                    best_epoch: epoch,
                },
            );
            let files = [(WARNINGS, format!("{warnings}\n")), (MODEL_CARD, card)];
            files
                .into_iter()
                .chain(config.map(|text| (HUB_CONFIG, text)))
                .collect()
        })))
    }

    pub fn finds_lr(&self) -> bool {
        self.setup.lr_finder.is_some()
    }

    pub fn ended(&mut self, outcome: &Outcome, files: Vec<String>) {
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
            (Ok(reason), None) => self.summarise(*reason, files),
            (Err(_), _) => {}
        }
    }

    fn summarise(&mut self, reason: StopReason, files: Vec<String>) {
        let record = &self.view.record;
        let objective = self.view.objective;
        self.progress.summary(&Summary {
            objective,
            model: describe_model(&self.setup.card, record.best_epoch()),
            reason,
            epochs: record.epochs.len() as u32,
            patience: self.setup.about.patience,
            min_delta: self.setup.min_delta,
            metric: record.epochs.last().and_then(|epoch| epoch.metric),
            lower_lrs: self.setup.lower_lrs.clone(),
            is_fp16: self.view.precision == Some(Precision::Fp16),
            best_epoch: record.best().map(|best| best.epoch),
            improves: improves(&record.epochs),
            diverged: self.has_diverged(),
            is_test_missed: self.view.test == Test::Missed,
            results: stored_results(&self.setup.run_dir).or_else(|| self.view.results.clone()),
            seconds: (self.before + self.began.elapsed()).as_secs_f64(),
            steps: StepTime::of(&record.epochs),
            speed_up: SpeedUp::of(&record.epochs),
            shares_cores: share_cores(&self.view.workers),
            program: program(),
            demo: self.setup.card.is_demo,
            unused_gpus: self.setup.unused_gpus.clone(),
            run_dir: match self.is_uploaded {
                true => bucket::cache::origin(&self.setup.run_dir),
                false => self.setup.run_dir.clone(),
            },
            files,
            ensemble_advice: self.ensemble_advice(),
            auto_seconds: self.auto_seconds(),
            size: JobSize::of(&self.setup.run_dir),
        });
    }

    /// Estimates the time of the auto recipe from the speed of the last epoch, which says little about a GPU.
    fn auto_seconds(&self) -> Option<f64> {
        let (about, view) = (&self.setup.card, &self.view);
        let speed = view.record.epochs.last()?.images_per_second;
        let pixels = about.preprocessing.image_size.area() as f64;
        let forward = about.model.cost() * pixels / (224.0 * 224.0);
        let images = view.data.images[0] + view.data.images[1];
        (speed > 0.0 && view.workers.iter().all(|worker| worker.device == "cpu"))
            .then(|| search::seconds_on_cpus(images, forward, speed))
    }

    /// Describes the ensemble that the study advises, unless the job has one already, or its winner has trained on.
    fn ensemble_advice(&self) -> Option<String> {
        let run_dir = &self.setup.run_dir;
        let study = StudyRecord::read(run_dir).ok()??;
        let winner = study.winner_figures()?;
        let best = ValidatedEpoch::from(self.view.record.best()?);
        let has_ensemble = study.ensemble.is_some() || run_dir.join(ENSEMBLE).exists();
        ensemble_advice(&study, self.view.objective)
            .filter(|_| !has_ensemble && winner.are_those_of(&best))
    }

    /// Whether the best validation loss is more than twice that of uniform guessing, or of predicting the mean.
    fn has_diverged(&self) -> bool {
        let chance = self
            .view
            .objective
            .chance_loss(self.view.data.classes.len());
        // A few extreme targets can raise the loss of a useful model.
        let evaluation = self.view.best_evaluation();
        let is_useless = evaluation.is_none_or(|best| best.weakness().is_some());
        let best = self.view.record.best();
        is_useless && best.is_some_and(|best| best.validation_loss > 2.0 * chance)
    }

    /// Returns the prediction and the truth of an image's output, unless the run has classes.
    fn output_caption(&self, prediction: &Prediction) -> Option<(String, grid::Detail)> {
        let (data, output) = (&self.view.data, prediction.predicted as usize);
        let targets = data.targets.get(prediction.sample as usize)?;
        let truth = f64::from(targets.get(prediction.predicted));
        let (name, value) = (data.classes.get(output)?, f64::from(prediction.probability));
        let best = self.view.best_evaluation();
        let threshold = best.and_then(|best| best.outputs.get(output)?.stats.threshold);
        let (predicted, truth, is_right) =
            (Wording::of(self.view.objective).caption)(value, truth, threshold);
        // The name comes last, because a long caption is cut off.
        let caption = format!("{predicted} ({})", report::plots::legible(name, output));
        Some((caption, grid::Detail::Target(truth, is_right)))
    }

    fn tiles(&self, predictions: Predictions) -> Vec<grid::Tile> {
        let (classes, labels) = (&self.view.data.classes, &self.view.data.labels);
        let size = predictions.image_size;
        let name = |label: u32| {
            (classes.get(label as usize)).map_or_else(String::new, |name| {
                report::plots::legible(name, label as usize)
            })
        };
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

/// Assesses the best weights in the run directory. If that cannot be read, callers fall back to the view's results.
fn stored_results(run_dir: &Path) -> Option<Assessment> {
    Assessment::read(&StoredRun::read(run_dir).ok()?).ok()?
}

/// Names the model and says how its weights of `best_epoch` were trained, such as `resnet18 at 224 px, linear probe`.
fn describe_model(about: &About, best_epoch: Option<u32>) -> String {
    // Later epochs fine-tune the model of a probe.
    let method = if about.readout == Readout::Multilayer {
        "multilayer head"
    } else if about.probes_first && best_epoch == Some(1) {
        "linear probe"
    } else if about.pretrained.is_some() {
        "fine-tuned"
    } else {
        "trained from scratch"
    };
    // The name of an exported model ends with a hash.
    let name = about.model.name().split('@').next().unwrap_or_default();
    format!("{name} at {} px, {method}", about.preprocessing.image_size)
}

/// Whether several of the ranks compute on the CPU of the same machine.
fn share_cores(workers: &[WorkerView]) -> bool {
    let mut hosts = BTreeSet::new();
    let is_on_cpu = |worker: &&WorkerView| worker.rank.is_some() && worker.device == "cpu";
    (workers.iter().filter(is_on_cpu)).any(|worker| !hosts.insert(&worker.host))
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
    use coordinator_core::WorkerId;

    use super::*;
    use crate::observe::metrics::WorkerState;

    #[test]
    fn only_ranks_on_the_cpu_of_one_machine_share_cores() {
        let worker = |rank, host, device: &str| WorkerView {
            rank,
            device: device.to_owned(),
            ..WorkerView::new(WorkerId(0), host, WorkerState::Healthy)
        };
        let beside_first = |other| share_cores(&[worker(Some(0), "a", "cpu"), other]);
        assert!(beside_first(worker(Some(1), "a", "cpu")));
        assert!(!beside_first(worker(Some(1), "b", "cpu")));
        assert!(!beside_first(worker(Some(1), "a", "cuda:0")));
        assert!(!beside_first(worker(None, "a", "cpu")));
    }

    #[test]
    fn a_model_is_a_probe_only_with_the_weights_of_its_first_epoch() {
        let mut about = About::default();
        assert!(describe_model(&about, Some(1)).ends_with(" px, trained from scratch"));
        about.pretrained = Some("weights.safetensors".to_owned());
        about.probes_first = true;
        assert!(describe_model(&about, Some(1)).ends_with(" px, linear probe"));
        assert!(describe_model(&about, Some(2)).ends_with(" px, fine-tuned"));
    }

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
