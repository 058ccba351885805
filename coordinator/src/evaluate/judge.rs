//! Evaluates the best weights of a run on labelled images. Worker processes decode the images and compute the
//! loss and the predictions, as they do during validation.

use std::collections::HashMap;
use std::io;
use std::path::Path;

use common::inference::Prediction;
use coordinator::app::find;
use coordinator::observe::mistakes::image;
use coordinator_core::event::Confusion;
use report::facts::{Evaluation, Misclassified};
use report::figures::ClassificationMetrics;
use rundir::MistakeImage;
use serde::{Deserialize, Serialize};

use super::samples::Samples;
use crate::answers::{self, PredictOptions, WorkerArgs, ask, progress};
use crate::error::CommandError;

/// The side length in pixels of a misclassified image's thumbnail.
const SIZE: u16 = 224;

pub(super) struct EvaluationOutcome {
    /// The metrics over the readable images, with every misclassified image.
    pub(super) judged: Evaluation,
    pub(super) unreadable: Vec<String>,
}

#[derive(Deserialize)]
#[serde(untagged)]
enum Answer {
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

pub(super) fn judge(
    run: &Path,
    samples: &Samples,
    workers: &WorkerArgs,
) -> Result<EvaluationOutcome, CommandError> {
    let asked = PredictOptions {
        workers,
        weights: find::best_weights(run)?,
        top: 1,
        thumbnails: None,
        uncalibrated: false,
    };
    let mut truths = samples.files.iter().map(|(_, truth)| *truth);
    let mut confusion = Confusion::new(samples.classes.len() as u32);
    let (mut unreadable, mut worst) = (Vec::new(), Vec::new());
    let (mut losses, mut found) = (0.0, 0_u64);
    let name = |class: u32| samples.classes.get(class as usize).cloned();
    let mut advance = progress("evaluated", samples.files.len());
    ask(&asked, &samples.files, |answer| {
        let truth = truths.next().unwrap_or_default();
        advance();
        match answer {
            Answer::Unreadable { path, error } => unreadable.push(format!("{path}: {error}")),
            Answer::Scored {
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
    let figures = ClassificationMetrics::of(
        &samples.classes,
        &confusion,
        losses / judged,
        found as f64 / judged,
    );
    worst.sort_by(|one, other| other.loss.total_cmp(&one.loss));
    Ok(EvaluationOutcome {
        judged: Evaluation {
            images: "image",
            figures: figures
                .ok_or_else(|| CommandError::Input("no image can be read".to_owned()))?,
            calibration: None,
            worst,
        },
        unreadable,
    })
}

/// Attaches a thumbnail, rendered by a worker, to each of `mistakes`.
pub(super) fn show(
    run: &Path,
    samples: &Samples,
    mistakes: &mut [Misclassified],
    workers: &WorkerArgs,
) -> Result<(), CommandError> {
    let files = samples.files.iter().map(|(file, _)| (file.path(), file));
    let files: HashMap<_, _> = files.collect();
    let questions = Vec::from_iter(
        mistakes
            .iter()
            .map(|of| files.get(of.file.as_str()).copied()),
    );
    for (mistake, image) in mistakes
        .iter_mut()
        .zip(thumbnails(run, &questions, workers)?)
    {
        mistake.image = image;
    }
    Ok(())
}

/// Returns a thumbnail with a heat map for each question, unless its file has become unreadable. Only that of a class
/// has a probability.
pub(super) fn thumbnails(
    run: &Path,
    questions: &[impl Serialize],
    workers: &WorkerArgs,
) -> Result<Vec<Option<MistakeImage>>, CommandError> {
    let asked = PredictOptions {
        workers,
        weights: find::best_weights(run)?,
        top: 1,
        thumbnails: Some(SIZE.into()),
        uncalibrated: false,
    };
    let mut images = Vec::new();
    ask(&asked, questions, |answer: answers::Answer| {
        let probability = match answer.prediction {
            Prediction::Classes { probabilities, .. } => probabilities.first().copied(),
            _ => None,
        };
        let (at, probability) = (images.len() as u32, probability.unwrap_or(f64::NAN) as f32);
        let drawn = answer
            .thumbnail
            .map(|pixels| image(at, probability, &pixels.0, SIZE));
        images.push(drawn.transpose().map_err(io::Error::other)?);
        Ok(())
    })?;
    Ok(images)
}
