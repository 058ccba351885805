//! Scores the held-out images of several folds as one set, and formats their predictions. It performs no I/O.

use std::iter::{repeat_n, zip};

use coordinator_core::event::ListedFile;
use input::spreadsheet::{path_cell, text_cell};
use rundir::Split;
use scoring::{
    Evaluated, Evaluation, ImageGroups, Objective, OutputStats, Predictions, Truth,
    ValidationOutputs, sigmoid,
};

pub(super) struct Pool {
    objective: Objective,
    split: Split,
    files: Vec<ListedFile>,
    /// The images of all folds, one fold after another.
    images: ValidationOutputs,
    /// The number of each image's fold, from 1.
    folds: Vec<usize>,
    /// The statistics of the labels or targets in the last fold. Only their baselines differ between the folds.
    stats: Vec<OutputStats>,
}

pub(super) struct Scored {
    pub(super) evaluation: Evaluation,
    pub(super) groups: ImageGroups,
    pub(super) temperature: Option<f64>,
    /// A row for each image: the probabilities of the classes or labels, or the predicted numbers.
    predictions: Vec<f64>,
}

impl Pool {
    pub(super) fn new(objective: Objective, split: Split, files: Vec<ListedFile>) -> Self {
        Self {
            objective,
            split,
            files,
            images: ValidationOutputs::default(),
            folds: Vec::new(),
            stats: Vec::new(),
        }
    }

    /// Adds the next `fold`. Returns `None` if its images or its outputs are not those of the data set.
    pub(super) fn add(&mut self, fold: ValidationOutputs, stats: Vec<OutputStats>) -> Option<()> {
        let count = fold.samples.len();
        let is_listed = |sample: &u32| (*sample as usize) < self.files.len();
        let fits = fold.samples.iter().all(is_listed)
            && fold.groups.len() == count
            && fold.outputs.len() == count * self.split.classes.len();
        fits.then(|| {
            let number = self.folds.last().unwrap_or(&0) + 1;
            self.folds.extend(repeat_n(number, count));
            self.images.samples.extend(fold.samples);
            self.images.labels.extend(fold.labels);
            self.images.targets.extend(fold.targets);
            self.images.groups.extend(fold.groups);
            self.images.outputs.extend(fold.outputs);
            self.stats = stats;
        })
    }

    pub(super) fn score(&self) -> Scored {
        let images = &self.images;
        let paths = images.samples.iter().map(|sample| self.path(*sample));
        let named: Vec<_> = paths.zip(images.groups.iter().copied()).collect();
        let groups = self.split.groups(&named);
        if self.objective.has_classes() {
            self.score_classes(groups)
        } else {
            self.score_outputs(groups)
        }
    }

    fn score_classes(&self, groups: ImageGroups) -> Scored {
        let ValidationOutputs {
            samples,
            labels,
            outputs,
            ..
        } = &self.images;
        let truth = Truth {
            objective: self.objective,
            labels,
            targets: &[],
            stats: &[],
        };
        let (temperature, _) = truth.calibrate(outputs, &[]);
        let rows = outputs.chunks(self.split.classes.len());
        let predictions: Vec<f64> = rows.flat_map(|row| softmax(row, temperature)).collect();
        Scored {
            evaluation: Evaluation::of_probabilities(samples, labels, &predictions, &groups),
            groups,
            temperature: Some(temperature),
            predictions,
        }
    }

    fn score_outputs(&self, groups: ImageGroups) -> Scored {
        let images = &self.images;
        let predictions = Predictions {
            objective: self.objective,
            samples: zip(images.samples.iter().copied(), &images.targets).collect(),
            outputs: &images.outputs,
        };
        let activate = |output: &f32| match self.objective {
            Objective::Regression => f64::from(*output),
            _ => sigmoid(f64::from(*output)),
        };
        Scored {
            evaluation: predictions
                .calibrate(&self.stats)
                .in_groups(&groups)
                .bootstrap(),
            groups,
            temperature: None,
            predictions: images.outputs.iter().map(activate).collect(),
        }
    }

    /// Formats a row for each image, in the order of the data set.
    pub(super) fn csv(&self, scored: &Scored) -> String {
        let mut rows: Vec<usize> = (0..self.folds.len()).collect();
        rows.sort_by_key(|row| self.images.samples[*row]);
        let rows = rows.into_iter().map(|row| self.cells(row, scored));
        let lines = [self.headings()].into_iter().chain(rows);
        lines.map(|cells| cells.join(",") + "\n").collect()
    }

    fn headings(&self) -> Vec<String> {
        let (single, prefixes): (&[&str], &[&str]) = match self.objective {
            Objective::SingleLabel => (&["label", "predicted"], &["probability"]),
            Objective::MultiLabel => (&[], &["label", "probability"]),
            Objective::Regression => (&[], &["label", "predicted"]),
        };
        let single = ["path", "fold", "group"].iter().chain(single);
        let of_outputs = prefixes.iter().flat_map(|prefix| {
            let names = self.split.classes.iter();
            names.map(move |name| text_cell(&format!("{prefix}_{name}")))
        });
        single.map(ToString::to_string).chain(of_outputs).collect()
    }

    fn cells(&self, row: usize, scored: &Scored) -> Vec<String> {
        let names = &self.split.classes;
        let sample = self.images.samples[row];
        let predictions = &scored.predictions[row * names.len()..][..names.len()];
        let mut cells = vec![
            path_cell(self.path(sample)),
            self.folds[row].to_string(),
            (scored.groups.numbers()[row] + 1).to_string(),
        ];
        if self.objective.has_classes() {
            let image = Evaluated::of(sample, self.images.labels[row], predictions);
            cells.extend(
                [image.truth, image.predicted].map(|class| text_cell(&names[class as usize])),
            );
        } else {
            let targets =
                (0..names.len() as u32).map(|output| self.images.targets[row].get(output));
            cells.extend(targets.map(|value| {
                if value.is_nan() {
                    String::new()
                } else {
                    value.to_string()
                }
            }));
        }
        // The model computes in float32, so further digits would mean nothing.
        cells.extend(
            predictions
                .iter()
                .map(|value| format!("{:?}", *value as f32)),
        );
        cells
    }

    fn path(&self, sample: u32) -> &str {
        &self.files[sample as usize].path
    }
}

fn softmax(logits: &[f32], temperature: f64) -> Vec<f64> {
    let highest = logits.iter().copied().fold(f32::MIN, f32::max);
    let weight = |logit: &f32| (f64::from(logit - highest) / temperature).exp();
    let sum: f64 = logits.iter().map(weight).sum();
    logits.iter().map(|logit| weight(logit) / sum).collect()
}
