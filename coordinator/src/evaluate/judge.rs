//! Evaluates the best weights of a run on labelled images. Worker processes decode the images and compute the
//! loss and the predictions, as they do during validation.

use std::io;

use common::inference::Prediction;
use coordinator::app::exit::Failure;
use coordinator::observe::mistakes::image;
use report::assessment::{EvaluatedSet, Example, SetKind};
use rundir::MistakeImage;
use scoring::{Confusion, Evaluated, Evaluation, Mistake, Predictions};
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::samples::Samples;
use crate::answers::{Answer, Row, WorkerArgs, ask_rows, progress, run_workers};
use crate::error;
use crate::predict::weights::Weights;

/// The side length in pixels of a misclassified image's thumbnail.
const SIZE: u16 = 224;

#[derive(Deserialize)]
#[serde(untagged)]
enum Verdict {
    Scored {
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
    /// Returns the results on the readable images, and a line for each unreadable one.
    pub(super) fn judge(self, kind: SetKind) -> Result<(EvaluatedSet, Vec<String>), Failure> {
        let mut unreadable = Vec::new();
        let (loss, evaluation) = match self.weights.outputs.is_empty() {
            true => self.classify(&mut unreadable)?,
            false => self.score_rows(kind, &mut unreadable)?,
        };
        if evaluation.samples == 0 {
            return Err(error::data("no image can be read"));
        }
        let example = |mistake: &Mistake| Example {
            path: self.samples.files[mistake.sample as usize]
                .0
                .path()
                .to_owned(),
            thumbnail: None,
        };
        let set = EvaluatedSet {
            examples: evaluation.mistakes.iter().map(example).collect(),
            ..EvaluatedSet::new(kind, evaluation, Some(loss))
        };
        Ok((set, unreadable))
    }

    /// Has the workers classify the images. Returns the loss, and an evaluation that lists every mistake.
    fn classify(self, unreadable: &mut Vec<String>) -> Result<(f64, Evaluation), Failure> {
        let (arguments, samples) = (self.weights.arguments(&["--top=1"]), self.samples);
        let mut truths = (0..).zip(samples.files.iter().map(|(_, truth)| *truth));
        let mut confusion = Confusion::new(samples.classes.len() as u32);
        let (mut mistakes, mut losses, mut found) = (Vec::<Mistake>::new(), 0.0, 0_u64);
        let mut advance = progress("evaluated", samples.files.len());
        run_workers(self.workers, &arguments, &samples.files, |answer| {
            let (sample, truth) = truths.next().unwrap_or_default();
            advance();
            match answer {
                Verdict::Unreadable { path, error } => unreadable.push(format!("{path}: {error}")),
                Verdict::Scored {
                    loss,
                    predicted,
                    among_five,
                } => {
                    let loss = loss.unwrap_or(f64::NAN);
                    confusion.add(truth, predicted);
                    losses += loss;
                    found += u64::from(among_five);
                    if truth != predicted {
                        mistakes.push(
                            Evaluated {
                                sample,
                                truth,
                                predicted,
                                loss,
                            }
                            .into(),
                        );
                    }
                }
            }
            Ok(())
        })?;
        mistakes.sort_by(|one, other| other.loss.total_cmp(&one.loss));
        let judged = confusion.samples() as f64;
        let evaluation = Evaluation::from(confusion).with_top5(Some(found as f64 / judged));
        Ok((
            losses / judged,
            Evaluation {
                mistakes,
                ..evaluation
            },
        ))
    }

    /// Has the workers compute a row of outputs for each image. Returns the loss and the evaluation.
    fn score_rows(
        self,
        kind: SetKind,
        unreadable: &mut Vec<String>,
    ) -> Result<(f64, Evaluation), Failure> {
        let (weights, samples) = (self.weights, self.samples);
        let images = Vec::from_iter(samples.files.iter().map(|(file, _)| file));
        let (mut all, mut readable, mut outputs) =
            ((0..).zip(&samples.targets), Vec::new(), Vec::new());
        let mut advance = progress("evaluated", images.len());
        ask_rows(
            self.workers,
            &weights.arguments(&["--raw"]),
            &images,
            |answer| {
                advance();
                let sample = all.next();
                match answer {
                    Row::Unreadable { path, error } => unreadable.push(format!("{path}: {error}")),
                    Row::Read { row, .. } => {
                        readable.extend(sample);
                        outputs.extend(row.0.as_chunks().0.iter().copied().map(f32::from_le_bytes));
                    }
                }
                Ok(())
            },
        )?;
        let predictions = Predictions {
            objective: weights.objective,
            samples: readable,
            outputs: &outputs,
        };
        let evaluation = match kind {
            SetKind::Validation => predictions.evaluate_tuned(&weights.outputs),
            _ => predictions.evaluate(&weights.outputs),
        };
        Ok((predictions.loss(&weights.outputs), evaluation.bootstrap()))
    }

    /// Attaches a thumbnail, rendered by a worker, to each example of `set`.
    pub(super) fn draw_mistakes(self, set: &mut EvaluatedSet) -> Result<(), Failure> {
        let mistakes = set.evaluation.mistakes.iter().take(set.examples.len());
        // The heat map of a misclassified image shows the predicted class, which needs no index.
        let questions = mistakes.map(|mistake| {
            let (file, _) = &self.samples.files[mistake.sample as usize];
            match mistake.confused_with {
                Some(_) => json!(file),
                None => json!((file, mistake.output)),
            }
        });
        let thumbnails = self.thumbnails(&Vec::from_iter(questions))?;
        for (example, thumbnail) in set.examples.iter_mut().zip(thumbnails) {
            example.thumbnail = thumbnail;
        }
        Ok(())
    }

    /// Returns a thumbnail with a heat map for each question, unless its file has become unreadable. Only that of a
    /// class has a probability.
    fn thumbnails(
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
