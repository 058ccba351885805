//! Evaluates the best weights of a run on labelled images. Worker processes decode the images and compute the
//! loss and the predictions, as they do during validation.

use std::collections::HashMap;
use std::io;

use common::inference::Prediction;
use coordinator::app::exit::Failure;
use coordinator::observe::mistakes::image;
use coordinator_core::event::Confusion;
use report::facts::{Evaluation, Misclassified};
use report::figures::ClassificationMetrics;
use rundir::MistakeImage;
use serde::{Deserialize, Serialize};

use super::samples::Samples;
use crate::answers::{Answer, WorkerArgs, progress, run_workers};
use crate::error;
use crate::predict::weights::Weights;

/// The side length in pixels of a misclassified image's thumbnail.
const SIZE: u16 = 224;

#[derive(Deserialize)]
#[serde(untagged)]
enum Verdict {
    Scored {
        path: String,
        /// The cross-entropy loss, or `None` if it is not finite.
        loss: Option<f64>,
        predicted: u32,
        among_five: bool,
    },
    Unreadable {
        path: String,
        error: String,
    },
}

/// The weights to evaluate, the images, and the workers that run the model.
#[derive(Clone, Copy)]
pub(super) struct Evaluator<'a> {
    pub(super) weights: &'a Weights,
    pub(super) samples: &'a Samples,
    pub(super) workers: &'a WorkerArgs,
}

impl Evaluator<'_> {
    /// Returns the metrics over the readable images with every misclassified image, and a line for each unreadable one.
    pub(super) fn judge(self) -> Result<(Evaluation, Vec<String>), Failure> {
        let (arguments, samples) = (self.weights.arguments(&["--top=1"]), self.samples);
        let mut truths = samples.files.iter().map(|(_, truth)| *truth);
        let mut confusion = Confusion::new(samples.classes.len() as u32);
        let (mut unreadable, mut worst) = (Vec::new(), Vec::new());
        let (mut losses, mut found) = (0.0, 0_u64);
        let name = |class: u32| samples.classes.get(class as usize).cloned();
        let mut advance = progress("evaluated", samples.files.len());
        run_workers(self.workers, &arguments, &samples.files, |answer| {
            let truth = truths.next().unwrap_or_default();
            advance();
            match answer {
                Verdict::Unreadable { path, error } => unreadable.push(format!("{path}: {error}")),
                Verdict::Scored {
                    path,
                    loss,
                    predicted,
                    among_five,
                } => {
                    let loss = loss.unwrap_or(f64::NAN);
                    confusion.add(truth, predicted);
                    losses += loss;
                    found += u64::from(among_five);
                    if truth != predicted {
                        worst.push(Misclassified {
                            file: path,
                            truth: name(truth).unwrap_or_default(),
                            predicted: name(predicted).unwrap_or_default(),
                            loss,
                            image: None,
                        });
                    }
                }
            }
            Ok(())
        })?;
        let judged = confusion.samples() as f64;
        let (loss, top5) = (losses / judged, found as f64 / judged);
        let figures = ClassificationMetrics::of(&samples.classes, &confusion, loss, top5);
        worst.sort_by(|one, other| other.loss.total_cmp(&one.loss));
        let judged = Evaluation {
            images: "image",
            figures: figures.ok_or_else(|| error::data("no image can be read"))?,
            calibration: None,
            worst,
        };
        Ok((judged, unreadable))
    }

    /// Attaches a thumbnail, rendered by a worker, to each of `mistakes`.
    pub(super) fn show(self, mistakes: &mut [Misclassified]) -> Result<(), Failure> {
        let files = self.samples.files.iter();
        let files: HashMap<_, _> = files.map(|(file, _)| (file.path(), file)).collect();
        let file = |of: &Misclassified| files.get(of.file.as_str()).copied();
        let images = self.thumbnails(&Vec::from_iter(mistakes.iter().map(file)))?;
        for (mistake, image) in mistakes.iter_mut().zip(images) {
            mistake.image = image;
        }
        Ok(())
    }

    /// Returns a thumbnail with a heat map for each question, unless its file has become unreadable. Only that of a
    /// class has a probability.
    pub(super) fn thumbnails(
        self,
        questions: &[impl Serialize],
    ) -> Result<Vec<Option<MistakeImage>>, Failure> {
        let size = format!("--thumbnails={SIZE}");
        let arguments = self.weights.arguments(&["--top=1", &size]);
        let mut images = Vec::new();
        run_workers(self.workers, &arguments, questions, |answer: Answer| {
            let probability = match answer.prediction {
                Prediction::Classes { probabilities, .. } => probabilities.first().copied(),
                _ => None,
            };
            let (at, probability) = (images.len() as u32, probability.unwrap_or(f64::NAN) as f32);
            let pixels = answer.thumbnail;
            let drawn = pixels.map(|pixels| image(at, probability, &pixels.0, SIZE));
            images.push(drawn.transpose().map_err(io::Error::other)?);
            Ok(())
        })?;
        Ok(images)
    }
}
