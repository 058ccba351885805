//! Finds wrong labels and outliers from image features. The thresholds were tuned on Caltech101,
//! and docs/benchmarks.md shows what they find.

use protocol::duplicates::Duplicates;
use protocol::groups::Groups;
use scoring::{Mistake, Objective, Predictions, Targets, moments};
use serde::Serialize;
use tch::{Kind, Tensor};
use worker_control::TrainError;

use super::probe;
use super::targets::Problem;
use crate::predict::l2_normalize;

/// A label counts as wrong if another class is at least this many times as probable.
const WRONG_LABEL_RATIO: f64 = 100.0;
/// The number of nearest neighbours whose mean cosine similarity scores an image as an outlier.
const NEIGHBOURS: i64 = 5;
/// An outlier's similarity to its neighbours is more than this many standard deviations below the median. The
/// deviation is estimated from the median absolute deviation.
const OUTLIER_DEVIATIONS: f64 = 3.0;
/// An image with at least this similarity to its neighbours is never an outlier, however uniform the data set
/// is.
const INLIER_SIMILARITY: f64 = 0.6;
/// The maximum number of pairwise similarities computed at once.
const MAX_SIMILARITIES: i64 = 50_000_000;
/// The number of pairs of duplicates that get thumbnails, for each finding that is to have some.
const PAIRS_PER_FINDING: usize = 20;

/// The class or stratum, the group and the targets of the image on each input line.
#[derive(Default)]
pub(super) struct Labelled {
    pub(super) labels: Vec<u32>,
    pub(super) groups: Vec<Option<u32>>,
    pub(super) targets: Vec<Targets>,
    pub(super) objective: Objective,
    pub(super) outputs: usize,
}

/// The findings about images, which are identified by their input line.
#[derive(Debug, Default, Serialize)]
pub(super) struct Findings {
    /// The readable images.
    lines: Vec<usize>,
    /// For each readable image, its fold and whether its out-of-fold prediction is correct. `None` if no other
    /// fold has its class. Empty without features.
    recognized: Vec<Option<(usize, bool)>>,
    /// The suspected wrong labels, most suspicious first: the image, its predicted class, and that class's
    /// probability divided by the label's.
    labels: Vec<(usize, i64, f64)>,
    /// Without classes, a row of out-of-fold logits or numbers for each readable image. Only the folds of `recognized`
    /// count then, and `mistakes` takes the place of `labels`.
    outputs: Vec<f32>,
    mistakes: Vec<Mistake>,
    /// The pairs of duplicates, with the cosine similarity of their features if there are features.
    copies: Vec<(u32, u32, Option<f64>)>,
    /// For each input line, the first image of its group, after duplicates have joined the given groups.
    groups: Vec<u32>,
    /// The outliers, most extreme first: the image and its mean similarity to its nearest neighbours.
    strangers: Vec<(usize, f64)>,
}

impl Findings {
    /// Returns the findings that need no features, about the readable images on `lines`.
    pub(super) fn of_duplicates(
        labelled: &Labelled,
        found: &Duplicates,
        lines: Vec<usize>,
    ) -> Self {
        let duplicates = found.without_chains(&labelled.labels);
        let mut groups = Groups::by_key(labelled.groups.iter().copied());
        groups.join_duplicates(&duplicates, &labelled.labels);
        let pairs = duplicates.pairs().into_iter();
        Self {
            lines,
            copies: pairs.map(|(one, other)| (one, other, None)).collect(),
            groups: groups.numbers(),
            ..Self::default()
        }
    }

    /// Adds the outliers and the wrong labels that the `features` show, with one row for each readable image.
    pub(super) fn add_features(
        &mut self,
        features: &Tensor,
        labelled: &Labelled,
        probe: probe::Settings,
    ) -> Result<(), TrainError> {
        let unit = l2_normalize(features);
        self.strangers = outliers(&neighbour_similarities(&unit), &self.lines);
        let row = |line: u32| unit.get(self.lines.partition_point(|of| *of < line as usize) as i64);
        for (one, other, similarity) in &mut self.copies {
            *similarity = Some(row(*one).dot(&row(*other)).double_value(&[]));
        }
        let of_rows = |all: &[u32]| Vec::from_iter(self.lines.iter().map(|line| all[*line]));
        let labels = of_rows(&labelled.labels);
        if !labelled.objective.has_classes() {
            let problem = Problem {
                objective: labelled.objective,
                outputs: labelled.outputs,
                targets: self
                    .lines
                    .iter()
                    .map(|line| &labelled.targets[*line])
                    .collect(),
                strata: labels,
                groups: of_rows(&self.groups),
            };
            return self.add_outputs(&problem, features, probe);
        }
        let found = probe::cross_validate(features, &labels, &of_rows(&self.groups), probe)?;
        let truth = Vec::from_iter(labels.into_iter().map(i64::from));
        let given = Tensor::from_slice(&truth).to_device(features.device());
        let given = found.probabilities.gather(1, &given.unsqueeze(1), false);
        let (highest, like) = found.probabilities.max_dim(1, false);
        // Clamp, so that a probability that underflowed to 0 still gives a finite ratio.
        let times = numbers(&(highest / given.squeeze_dim(1).clamp_min(1e-30)));
        let like = Vec::<i64>::try_from(&like).unwrap_or_default();
        let predicted = Vec::<i64>::try_from(&found.classes).unwrap_or_default();
        for (at, fold) in found.folds.into_iter().enumerate() {
            self.recognized
                .push(fold.map(|fold| (fold, predicted[at] == truth[at])));
            if fold.is_some() && times[at] >= WRONG_LABEL_RATIO {
                self.labels.push((self.lines[at], like[at], times[at]));
            }
        }
        self.labels.sort_by(|one, other| other.2.total_cmp(&one.2));
        Ok(())
    }

    fn add_outputs(
        &mut self,
        problem: &Problem,
        features: &Tensor,
        probe: probe::Settings,
    ) -> Result<(), TrainError> {
        let (folds, outputs) = problem.cross_validate(features, probe)?;
        self.recognized = (0..self.lines.len())
            .map(|row| Some((*folds.get(row)?, false)))
            .collect();
        let targets = problem.targets.iter().copied();
        let samples = self
            .lines
            .iter()
            .map(|line| *line as u32)
            .zip(targets.clone());
        let predictions = Predictions {
            objective: problem.objective,
            samples: samples.take(folds.len()).collect(),
            outputs: &outputs,
        };
        self.mistakes = predictions
            .calibrate(&moments(targets, problem.outputs))
            .mistakes;
        self.outputs = outputs;
        Ok(())
    }

    /// Returns the images in the first `count` findings of each kind. The order of the duplicates depends on
    /// the split, so it returns those of more pairs.
    pub(super) fn named(&self, count: usize) -> Vec<usize> {
        let labels = self.labels.iter().take(count).map(|(image, ..)| *image);
        let copies = self.copies.iter().take(count * PAIRS_PER_FINDING);
        let copies = copies.flat_map(|(one, other, _)| [*one as usize, *other as usize]);
        let strangers = self.strangers.iter().take(count).map(|(image, _)| *image);
        let mistakes = self
            .mistakes
            .iter()
            .take(count)
            .map(|of| of.sample as usize);
        labels
            .chain(mistakes)
            .chain(copies)
            .chain(strangers)
            .collect()
    }
}

fn numbers(of: &Tensor) -> Vec<f64> {
    Vec::try_from(of.to_kind(Kind::Double)).unwrap_or_default()
}

type Outliers = Vec<(usize, f64)>;

/// Returns the mean cosine similarity of each row of `unit` to its nearest neighbours.
fn neighbour_similarities(unit: &Tensor) -> Vec<f64> {
    let images = unit.size()[0];
    let of_rows = |rows: &Tensor| {
        // The nearest neighbours include the image itself, with similarity 1.
        let (nearest, _) =
            rows.matmul(&unit.tr())
                .topk((NEIGHBOURS + 1).min(images), 1, true, true);
        numbers(
            &((nearest.sum_dim_intlist([1].as_slice(), false, Kind::Float) - 1.0)
                / NEIGHBOURS as f64),
        )
    };
    unit.split((MAX_SIMILARITIES / images).max(1), 0)
        .iter()
        .flat_map(of_rows)
        .collect()
}

fn outliers(likeness: &[f64], lines: &[usize]) -> Outliers {
    let median = |mut values: Vec<f64>| {
        values.sort_by(f64::total_cmp);
        values.get(values.len() / 2).copied().unwrap_or_default()
    };
    let middle = median(likeness.to_vec());
    let spread = median(
        likeness
            .iter()
            .map(|value| (value - middle).abs())
            .collect(),
    );
    // For a normal distribution, 1.4826 times the median absolute deviation is the standard deviation.
    let limit = INLIER_SIMILARITY.min(middle - OUTLIER_DEVIATIONS * 1.4826 * spread);
    let images = likeness
        .iter()
        .zip(lines)
        .filter(|(value, _)| **value < limit);
    let mut images: Outliers = images.map(|(value, line)| (*line, *value)).collect();
    images.sort_by(|one, other| one.1.total_cmp(&other.1));
    images
}

#[cfg(test)]
mod tests {
    use tch::Device;

    use super::*;

    /// Returns the features and labels of 40 images in two noisy clusters.
    fn features() -> (Tensor, Vec<i64>) {
        let options = (Kind::Float, Device::Cpu);
        tch::manual_seed(1);
        let labels = Tensor::arange(40, (Kind::Int64, Device::Cpu)).remainder(2);
        let directions = Tensor::zeros([2, 20], options);
        let _ = directions.get(0).narrow(0, 0, 8).fill_(3.0);
        let _ = directions.get(1).narrow(0, 8, 8).fill_(3.0);
        let features = directions.index_select(0, &labels) + Tensor::randn([40, 20], options);
        (features, Vec::try_from(&labels).unwrap())
    }

    /// Returns the findings about images on the input lines 100 to 139.
    fn find(features: &Tensor, labels: &[i64], duplicates: &Duplicates) -> Findings {
        let labelled = Labelled {
            labels: [0; 100]
                .iter()
                .chain(labels)
                .map(|label| *label as u32)
                .collect(),
            groups: vec![None; 140],
            ..Labelled::default()
        };
        let mut found = Findings::of_duplicates(&labelled, duplicates, (100..140).collect());
        let probe = probe::Settings {
            folds: 5,
            seed: 0,
            balanced: false,
        };
        found.add_features(features, &labelled, probe).unwrap();
        found
    }

    #[test]
    fn duplicates_share_a_fold_and_a_class_of_one_image_is_not_judged() {
        let (features, mut labels) = features();
        labels[39] = 2;
        let mirrored = Duplicates {
            copies: vec![(101, 121)],
            ..Duplicates::default()
        };
        // Equal features do not make two images duplicates.
        features.get(10).copy_(&features.get(2));
        let found = find(&features, &labels, &mirrored);
        let pairs: Vec<_> = found
            .copies
            .iter()
            .map(|(one, other, _)| (*one, *other))
            .collect();
        assert_eq!(pairs, [(101, 121)], "{found:?}");
        for (one, other) in pairs {
            let fold = |line: u32| found.recognized[line as usize - 100].unwrap().0;
            assert_eq!(fold(one), fold(other));
        }
        assert_eq!(found.recognized[39], None);
        assert!(found.labels.is_empty(), "{found:?}");
    }

    #[test]
    fn a_swapped_label_and_an_outlier_are_found() {
        let (features, mut labels) = features();
        let clean = find(&features, &labels, &Duplicates::default());
        assert!(
            clean.labels.is_empty() && clean.copies.is_empty(),
            "{clean:?}"
        );
        assert!(
            clean
                .recognized
                .iter()
                .all(|right| matches!(right, Some((_, true))))
        );
        labels[6] = 1;
        let stranger = features.get(21).zero_();
        let _ = stranger.narrow(0, 16, 4).fill_(9.0);
        let found = find(&features, &labels, &Duplicates::default());
        // The outlier may also be reported as a wrong label.
        let wrong: Vec<_> = found
            .labels
            .iter()
            .map(|(image, like, _)| (*image, *like))
            .collect();
        assert!(wrong.contains(&(106, 0)) && wrong.len() <= 2, "{found:?}");
        assert_eq!(found.strangers[0].0, 121, "{found:?}");
        let named = found.named(2);
        assert!(
            [106, 121].iter().all(|image| named.contains(image)),
            "{named:?}"
        );
        assert!(found.named(0).is_empty());
    }
}
