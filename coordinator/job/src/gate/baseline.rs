//! Compares a model with the one in production, as each would answer. Outputs are matched by their names, and a class
//! that a model lacks counts against it.

use std::iter::zip;
use std::path::Path;

use coordinator_core::words::few;
use input::text::printable;
use rundir::StoredRun;
use rundir::verdict::Check;
use scoring::difference::Difference;
use scoring::{ImageGroups, Metric, Truth, ValidationOutputs};

use crate::error;
use crate::exit::Failure;
use crate::inference::judge::Evaluator;
use crate::inference::weights::Weights;
use crate::output::printable_path;

/// The logit for a class that only the other model knows, so that its softmax probability is 0.
const ABSENT: f32 = -1e4;

pub struct Baseline {
    name: String,
    weights: Weights,
    /// Its run, unless only a file was named.
    pub run: Option<StoredRun>,
}

impl Baseline {
    /// Finds the run or the file with this `name`. Fails unless it can be compared with the `candidate`.
    pub fn find(name: &Path, candidate: &Weights) -> Result<Self, Failure> {
        let weights = Weights::find_or_onnx(name)?;
        let name = printable_path(bucket::cache::origin(&weights.run));
        let lacking = Vec::from_iter(
            candidate
                .names
                .iter()
                .filter(|own| !weights.names.contains(own)),
        );
        let [_, nouns] = candidate.objective.output_nouns();
        if weights.names.is_empty() {
            return Err(error::data(format!(
                "--baseline {name} is no run, and no file of a run's model"
            )));
        } else if weights.objective != candidate.objective {
            return Err(Failure::usage(format!(
                "--baseline {name} is a model for --task {}",
                weights.objective
            )));
        } else if lacking.len() == candidate.names.len() {
            return Err(error::data(format!(
                "--baseline {name} has none of the run's {nouns}"
            )));
        } else if !lacking.is_empty() {
            let effect = match candidate.objective.has_classes() {
                true => "so it gets all their images wrong",
                false => "which the comparison leaves out",
            };
            eprintln!(
                "{}",
                printable(&format!(
                    "the baseline lacks the {nouns} {}, {effect}",
                    few(&lacking)
                ))
            );
        }
        let run = weights
            .run
            .is_dir()
            .then(|| StoredRun::read(&weights.run))
            .transpose()?;
        if run.is_none() {
            eprintln!(
                "the baseline is a file, so any of these images that have trained it are not left out"
            );
        }
        Ok(Self { name, weights, run })
    }

    /// Checks that the `metric` of the `candidate`, which has these `outputs`, is no worse on the images that both can read.
    pub fn check(
        &self,
        metric: Metric,
        candidate: Evaluator<'_>,
        outputs: &ValidationOutputs,
    ) -> Result<Check, Failure> {
        let weights = &self.weights;
        let (own, problems) = Evaluator {
            weights,
            ..candidate
        }
        .outputs()?;
        if let Some(first) = problems.unreadable.first() {
            let line = format!(
                "the comparison leaves out {} of the images, which the baseline cannot read, such as {first}",
                problems.unreadable.len()
            );
            eprintln!("{}", printable(&line));
        }
        let in_own = |(at, sample)| Some([own.samples.binary_search(sample).ok()?, at]);
        let images = Vec::from_iter(outputs.samples.iter().enumerate().filter_map(in_own));
        if images.is_empty() {
            return Err(error::data("no image can be read by both models"));
        }
        let groups = candidate.groups(images.iter().map(|[_, at]| outputs.samples[*at]));
        let found = difference(
            metric,
            [(weights, &own), (candidate.weights, outputs)],
            &images,
            &groups,
        );
        Ok(Check {
            baseline: Some(self.name.clone()),
            interval: found.interval,
            ..Check::new(metric, Some(found.after), found.before)
        })
    }
}

/// Compares the baseline with the candidate, on the `images` that have these rows in the outputs of each.
fn difference(
    metric: Metric,
    models: [(&Weights, &ValidationOutputs); 2],
    images: &[[usize; 2]],
    groups: &ImageGroups,
) -> Difference {
    let [(baseline, _), (candidate, known)] = models;
    let (columns, has_classes) = (
        columns(baseline, candidate),
        candidate.objective.has_classes(),
    );
    let [before, after] = [0, 1].map(|model| {
        let ((weights, all), mut cells) = (models[model], Vec::new());
        for image in images {
            let row = &all.outputs[image[model] * weights.names.len()..][..weights.names.len()];
            // AUROC takes the scores of classes, and their other metrics only the decision.
            let class =
                (has_classes && metric != Metric::Auroc).then(|| weights.rule.class(row) as usize);
            cells.extend(columns[model].iter().map(|column| match class {
                Some(_) => f32::from(*column == class),
                None => column.map_or(ABSENT, |column| row[column]),
            }));
        }
        cells
    });
    let labels = Vec::from_iter(
        images
            .iter()
            .filter_map(|[_, at]| known.labels.get(*at).copied()),
    );
    if metric == Metric::Accuracy {
        let is_right = |(row, label): (&[f32], &u32)| row[*label as usize] > 0.0;
        let [before, after] = [before, after].map(|cells| {
            Vec::from_iter(zip(cells.chunks(columns[0].len()), &labels).map(is_right))
        });
        return Difference::of_accuracies(&before, &after, groups);
    }
    let shared = |all: &scoring::Targets| {
        zip(
            0..,
            columns[1]
                .iter()
                .flatten()
                .map(|column| all.get(*column as u32)),
        )
        .collect()
    };
    let targets = Vec::from_iter(
        images
            .iter()
            .filter_map(|[_, at]| known.targets.get(*at))
            .map(shared),
    );
    let stats = [0, 1].map(|model| {
        Vec::from_iter(
            columns[model]
                .iter()
                .filter_map(|column| models[model].0.outputs.get((*column)?).copied()),
        )
    });
    let truth = |model: usize| Truth {
        objective: candidate.objective,
        labels: &labels,
        targets: &targets,
        stats: &stats[model],
    };
    Difference::of_metric(metric, [(truth(0), &before), (truth(1), &after)], groups)
}

/// Returns for each model the index of each compared class, label or target among its outputs, if it has it.
fn columns(baseline: &Weights, candidate: &Weights) -> [Vec<Option<usize>>; 2] {
    // The candidate's classes come first, so that they keep the numbers of the labels.
    let mut names = Vec::from_iter(&candidate.names);
    match candidate.objective.has_classes() {
        true => names.extend(
            baseline
                .names
                .iter()
                .filter(|name| !candidate.names.contains(name)),
        ),
        false => names.retain(|name| baseline.names.contains(name)),
    }
    [baseline, candidate].map(|model| {
        let column = |name: &&String| model.names.iter().position(|own| own == *name);
        names.iter().map(column).collect()
    })
}
