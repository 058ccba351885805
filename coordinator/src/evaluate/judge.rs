//! Evaluates the best weights of a run on labelled images. Worker processes decode the images and compute the
//! loss and the predictions, as they do during validation.

use std::collections::HashMap;
use std::io;
use std::path::Path;
use std::time::Instant;

use coordinator::app::find;
use coordinator::observe::mistakes::image;
use coordinator_core::event::Confusion;
use report::facts::{Evaluation, Misclassified};
use report::figures::ClassificationMetrics;
use serde::Deserialize;
use serde_json::{Value, json};

use super::samples::Samples;
use crate::answers::{self, PredictOptions, WorkerArgs, ask};
use crate::error::CommandError;
use crate::output::PROGRESS_INTERVAL;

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
    let questions: Vec<Value> = samples.files.iter().map(|file| json!(file)).collect();
    let mut truths = samples.files.iter().map(|(_, truth)| *truth);
    let mut confusion = Confusion::new(samples.classes.len() as u32);
    let (mut unreadable, mut worst) = (Vec::new(), Vec::new());
    let (mut losses, mut found) = (0.0, 0_u64);
    let name = |class: u32| samples.classes.get(class as usize).cloned();
    let mut said = Instant::now();
    ask(&asked, &questions, |answer| {
        let truth = truths.next().unwrap_or_default();
        if said.elapsed() >= PROGRESS_INTERVAL {
            said = Instant::now();
            let all = questions.len();
            eprintln!("evaluated {} of {all} images", all - truths.len());
        }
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
    let asked = PredictOptions {
        workers,
        weights: find::best_weights(run)?,
        top: 1,
        thumbnails: Some(SIZE.into()),
        uncalibrated: false,
    };
    let files = samples.files.iter().map(|(file, _)| (file.path(), file));
    let files: HashMap<_, _> = files.collect();
    let question = |of: &Misclassified| json!(files.get(of.file.as_str()));
    let questions: Vec<Value> = mistakes.iter().map(question).collect();
    let mut mistakes = (0..).zip(mistakes);
    ask(&asked, &questions, |answer| {
        let answers::Answer::Classes {
            probabilities,
            thumbnail: Some(pixels),
            ..
        } = answer
        else {
            // The file has become unreadable since the evaluation.
            mistakes.next();
            return Ok(());
        };
        if let (Some((at, mistake)), Some(probability)) = (mistakes.next(), probabilities.first()) {
            let image = image(at, *probability as f32, &pixels.0, SIZE);
            mistake.image = Some(image.map_err(io::Error::other)?);
        }
        Ok(())
    })
}
