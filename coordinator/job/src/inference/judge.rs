//! Evaluates a model on labelled images. Worker processes apply it as they do for `predict`, unreadable images are left
//! out, and the confidence intervals allow for groups and duplicates.

use std::io;

use common::inference::{InferenceRequest, Outcome, Prediction, Response, Row, Score};
use common::marks::{Mark, Tally};
use coordinator_server::observe::mistakes::with_heat_map;
use dataset::image_file::ImageFile;
use report::assessment::{EvaluatedSet, Example, SetKind};
use rundir::MistakeImage;
use scoring::{Classified, Evaluated, Evaluation, ImageGroups, Mistake, ValidationOutputs};

use super::onnx;
use super::samples::Samples;
use crate::error;
use crate::exit::Failure;
use crate::inference::weights::Weights;
use crate::inference::workers::{WorkerArgs, ask_rows, run_workers};
use crate::output::Output;

/// The side length in pixels of a misclassified image's thumbnail.
const SIZE: u16 = 224;
/// The most logits that are kept only to rank the classes.
const MAX_LOGITS: usize = 100_000_000;

/// The weights to evaluate, the images, and the workers that run the model.
#[derive(Clone, Copy)]
pub struct Evaluator<'a> {
    pub weights: &'a Weights,
    pub samples: &'a Samples,
    pub workers: &'a WorkerArgs,
    pub output: &'a Output,
}

/// The images that the model cannot read, or that are unlike those of its training.
#[derive(Default)]
pub struct Problems {
    /// A line for each unreadable image.
    pub unreadable: Vec<String>,
    /// The path and the marks of each marked image.
    pub marked: Vec<(String, Vec<Mark>)>,
    pub tally: Tally,
}

impl Problems {
    /// Notes what is wrong with an image, and returns its result if it has one.
    fn note<T>(&mut self, response: Response<T>) -> Option<T> {
        let path = response.path;
        match response.outcome {
            Outcome::Failed { error } => {
                self.unreadable.push(format!("{path}: {error}"));
                None
            }
            Outcome::Done(result) => {
                self.tally.add(&path, &response.warnings);
                if !response.warnings.is_empty() {
                    self.marked.push((path, response.warnings));
                }
                Some(result)
            }
        }
    }
}

impl Evaluator<'_> {
    /// Returns the results on the readable images.
    pub fn judge(self, kind: SetKind) -> Result<(EvaluatedSet, Problems), Failure> {
        if self.weights.outputs.is_empty() && !self.weights.is_onnx() {
            let mut problems = Problems::default();
            let (loss, evaluation) = self.classify(&mut problems)?;
            return Ok((self.with_examples(kind, loss, evaluation)?, problems));
        }
        let (outputs, problems) = self.outputs()?;
        Ok((self.judge_outputs(kind, &outputs)?, problems))
    }

    /// Returns the results of the [`outputs`](Self::outputs) of this model.
    pub fn judge_outputs(
        self,
        kind: SetKind,
        outputs: &ValidationOutputs,
    ) -> Result<EvaluatedSet, Failure> {
        let groups = self.groups(outputs.samples.iter().copied());
        let (loss, evaluation) = outputs.evaluate(
            self.weights.calibrated(),
            &groups,
            kind == SetKind::Validation,
        );
        self.with_examples(kind, loss, evaluation)
    }

    fn with_examples(
        self,
        kind: SetKind,
        loss: f64,
        evaluation: Evaluation,
    ) -> Result<EvaluatedSet, Failure> {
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
        Ok(EvaluatedSet {
            examples: evaluation.mistakes.iter().map(example).collect(),
            ..EvaluatedSet::new(kind, evaluation, Some(loss))
        })
    }

    /// Has the workers classify the images. Returns the loss, and an evaluation that lists every mistake.
    fn classify(self, problems: &mut Problems) -> Result<(f64, Evaluation), Failure> {
        let (arguments, samples) = (self.weights.arguments(&["--top=1"]), self.samples);
        let requests = samples
            .files
            .iter()
            .map(|(file, truth)| InferenceRequest::WithTarget(file, *truth));
        let mut truths = (0..).zip(samples.files.iter().map(|(_, truth)| *truth));
        let (mut evaluated, mut top5_correct, mut logits) = (Vec::new(), 0, Vec::new());
        let (classes, rule) = (samples.classes.len(), &self.weights.rule);
        let keeps_logits =
            !rule.thresholds.is_empty() || classes * samples.files.len() <= MAX_LOGITS;
        let mut counter = self.output.counter("images", samples.files.len())?;
        let record = |response: Response<Score>| {
            let (sample, truth) = truths.next().unwrap_or_default();
            counter.advance();
            if let Some(score) = problems.note(response) {
                evaluated.push(Evaluated {
                    sample,
                    truth,
                    predicted: score.predicted,
                    loss: score.loss.unwrap_or(f64::NAN),
                });
                top5_correct += u64::from(score.among_five);
                logits.extend(score.logits.values().filter(|_| keeps_logits));
            }
            Ok(())
        };
        run_workers(self.workers, &arguments, &Vec::from_iter(requests), record)?;
        let loss = evaluated.iter().map(|image| image.loss).sum::<f64>() / evaluated.len() as f64;
        let classified = Classified {
            classes,
            images: &evaluated,
            top5_correct,
            logits: &logits,
            groups: &self.groups(evaluated.iter().map(|image| image.sample)),
        };
        let (evaluation, decided) = classified.evaluate(rule);
        Ok((loss, evaluation.with_all_mistakes(&decided)))
    }

    /// Returns the model's logits or numbers for the readable images, which count from 0 in the order of the samples.
    pub fn outputs(self) -> Result<(ValidationOutputs, Problems), Failure> {
        let (weights, samples) = (self.weights, self.samples);
        let images = Vec::from_iter(samples.files.iter().map(|(file, _)| file));
        let (mut all, mut problems, mut numbers) =
            (ValidationOutputs::default(), Problems::default(), 0_u32..);
        let mut record = |response: Response<Row>| {
            if let (Some(sample), Some(row)) = (numbers.next(), problems.note(response)) {
                all.samples.push(sample);
                all.outputs.extend(row.values());
            }
        };
        let mut counter = self.output.counter("images", images.len())?;
        if weights.is_onnx() {
            onnx::rows(&weights.path, &images, &mut counter)?
                .into_iter()
                .for_each(record);
        } else {
            ask_rows(
                self.workers,
                &weights.arguments(&["--raw"]),
                &images,
                |response| {
                    counter.advance();
                    record(response);
                    Ok(())
                },
            )?;
        }
        let readable = all.samples.iter().map(|sample| *sample as usize);
        match weights.objective.has_classes() {
            true => all.labels.extend(readable.map(|at| samples.files[at].1)),
            false => all
                .targets
                .extend(readable.map(|at| samples.targets[at].clone())),
        }
        match problems
            .unreadable
            .first()
            .filter(|_| all.samples.is_empty())
        {
            Some(first) => Err(error::data(format!(
                "no image can be read, such as {first}"
            ))),
            None => Ok((all, problems)),
        }
    }

    pub(crate) fn groups(self, samples: impl Iterator<Item = u32>) -> ImageGroups {
        ImageGroups::new(samples.map(|sample| self.samples.units[sample as usize]))
    }

    /// Attaches a thumbnail, rendered by a worker, to each example of `set`.
    pub fn draw_mistakes(self, set: &mut EvaluatedSet) -> Result<(), Failure> {
        // An ONNX file has no heat maps.
        if self.weights.is_onnx() {
            return Ok(());
        }
        let mistakes = set.evaluation.mistakes.iter().take(set.examples.len());
        // The heat map of a misclassified image shows the predicted class, which needs no index.
        let questions = mistakes.map(|mistake| {
            let (file, _) = &self.samples.files[mistake.sample as usize];
            match mistake.confused_with {
                Some(_) => InferenceRequest::Image(file),
                None => InferenceRequest::WithTarget(file, mistake.output),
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
        questions: &[InferenceRequest<&ImageFile>],
    ) -> Result<Vec<Option<MistakeImage>>, Failure> {
        let size = format!("--thumbnails={SIZE}");
        let arguments = self.weights.arguments(&["--top=1", &size]);
        let mut images = Vec::new();
        let mut counter = self.output.counter("heat maps", questions.len())?;
        run_workers(
            self.workers,
            &arguments,
            questions,
            |answer: Response<Prediction>| {
                counter.advance();
                let probability = match answer.outcome {
                    Outcome::Done(Prediction::Classes { probabilities, .. }) => {
                        probabilities.first().copied()
                    }
                    _ => None,
                };
                let (at, probability) =
                    (images.len() as u32, probability.unwrap_or(f64::NAN) as f32);
                let pixels = answer.thumbnail.zip(answer.plain_thumbnail);
                let drawn = pixels.map(|(pixels, plain)| {
                    with_heat_map(at, probability, [&pixels.0, &plain.0], SIZE)
                });
                images.push(drawn.transpose().map_err(io::Error::other)?);
                Ok(())
            },
        )?;
        Ok(images)
    }
}
