//! Finds wrong labels, duplicates and outliers from image features. The thresholds were tuned on Caltech101,
//! and docs/benchmarks.md shows what they find.

use std::collections::HashMap;

use serde::Serialize;
use tch::{Kind, Tensor};
use worker_control::TrainError;

use super::Embeddings;
use crate::predict::l2_normalize;
use crate::trainer::head::fit;

/// The number of cross-validation folds. Each image is scored by a classifier fitted to the other folds.
const FOLDS: i64 = 5;
/// A label counts as wrong if another class is at least this many times as probable.
const WRONG_LABEL_RATIO: f64 = 100.0;
/// Duplicates have at least this cosine similarity of features, and at least [`DUPLICATE_CORRELATION`]
/// between their greyscale pixels.
const DUPLICATE_COSINE: f64 = 0.92;
/// The minimum correlation between the greyscale thumbnails of duplicates.
const DUPLICATE_CORRELATION: f64 = 0.8;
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

#[derive(Debug, Serialize)]
pub(super) struct Findings {
    /// The input line of each readable image. `recognized` says for each whether its out-of-fold prediction
    /// is correct, or `None` if it is the only image of its class.
    pub(super) lines: Vec<usize>,
    pub(super) recognized: Vec<Option<bool>>,
    /// The suspected wrong labels, most suspicious first: the image, its predicted class, and that class's
    /// probability divided by the label's.
    pub(super) labels: Vec<(usize, i64, f64)>,
    /// The duplicates: an image, an earlier image and their similarity. Pairs across sets come first, then
    /// pairs across classes, then the most similar.
    pub(super) copies: Vec<(usize, usize, f64)>,
    /// The outliers, most extreme first: the image and its mean similarity to its nearest neighbours.
    pub(super) strangers: Vec<(usize, f64)>,
}

impl Findings {
    /// Returns the images in the first `count` findings of each kind.
    pub(super) fn named(&self, count: usize) -> Vec<usize> {
        let labels = self.labels.iter().take(count).map(|(image, ..)| *image);
        let copies = self.copies.iter().take(count);
        let copies = copies.flat_map(|(image, earlier, _)| [*image, *earlier]);
        let strangers = self.strangers.iter().take(count).map(|(image, _)| *image);
        labels.chain(copies).chain(strangers).collect()
    }
}

/// Finds wrong labels, duplicates and outliers. `labels` and `sets` give each image's class and data split.
pub(super) fn find(
    embeddings: &Embeddings,
    labels: &[i64],
    sets: &[u32],
) -> Result<Findings, TrainError> {
    let lines = &embeddings.lines;
    let truth = Tensor::from_slice(labels).to_device(embeddings.features.device());
    let (places, counts) = places(labels);
    let probabilities = out_of_fold_probabilities(&embeddings.features, &truth, &places)?;
    let (highest, like) = probabilities.max_dim(1, false);
    let given = probabilities
        .gather(1, &truth.unsqueeze(1), false)
        .squeeze_dim(1);
    // Clamp, so that a probability that underflowed to 0 still gives a finite ratio.
    let times = numbers(&(highest / given.clamp_min(1e-30)));
    let like = Vec::<i64>::try_from(&like).unwrap_or_default();
    let is_scored = |at: usize| counts[&labels[at]] > 1;
    let images = 0..labels.len();
    let wrong = images
        .clone()
        .filter(|at| is_scored(*at) && times[*at] >= WRONG_LABEL_RATIO);
    let mut wrong: Vec<_> = wrong.map(|at| (lines[at], like[at], times[at])).collect();
    wrong.sort_by(|one, other| other.2.total_cmp(&one.2));
    let (mut copies, strangers) = neighbours(embeddings);
    let common =
        |(one, other, _): &Duplicate| (sets[*one] == sets[*other], labels[*one] == labels[*other]);
    copies.sort_by(|one, other| {
        common(one)
            .cmp(&common(other))
            .then(other.2.total_cmp(&one.2))
    });
    let copies = copies
        .into_iter()
        .map(|(one, other, likeness)| (lines[one], lines[other], likeness));
    Ok(Findings {
        lines: lines.clone(),
        recognized: images
            .map(|at| is_scored(at).then(|| like[at] == labels[at]))
            .collect(),
        labels: wrong,
        copies: copies.collect(),
        strangers,
    })
}

/// Returns each image's index within its class, and the number of images per class.
fn places(labels: &[i64]) -> (Vec<i64>, HashMap<i64, i64>) {
    let mut counts: HashMap<i64, i64> = HashMap::new();
    let mut place = |label: &i64| {
        let count = counts.entry(*label).or_default();
        *count += 1;
        *count - 1
    };
    let places = labels.iter().map(&mut place).collect();
    (places, counts)
}

fn numbers(of: &Tensor) -> Vec<f64> {
    Vec::try_from(of.to_kind(Kind::Double)).unwrap_or_default()
}

/// Returns out-of-fold class probabilities `[N, classes]`, like scikit-learn's `cross_val_predict`. `places`,
/// each image's index within its class, stratifies the folds.
fn out_of_fold_probabilities(
    features: &Tensor,
    labels: &Tensor,
    places: &[i64],
) -> Result<Tensor, TrainError> {
    let images = features.size()[0];
    let classes = labels.max().int64_value(&[]) + 1;
    let inputs = Tensor::cat(&[features, &features.narrow(1, 0, 1).ones_like()], 1);
    let probabilities = Tensor::zeros([images, classes], (Kind::Float, features.device()));
    let part = Tensor::from_slice(places)
        .to_device(features.device())
        .remainder(FOLDS);
    for number in 0..FOLDS {
        let others = part.not_equal(number).nonzero().squeeze_dim(1);
        let own = part.eq(number).nonzero().squeeze_dim(1);
        if own.numel() == 0 || others.numel() == 0 {
            continue;
        }
        let rows = inputs.index_select(0, &others);
        let weights = fit(&rows, &labels.index_select(0, &others), classes, |_| Ok(()))?;
        let found = inputs
            .index_select(0, &own)
            .matmul(&weights.tr())
            .softmax(-1, Kind::Float);
        let _ = probabilities.shallow_clone().index_copy_(0, &own, &found);
    }
    Ok(probabilities)
}

/// The index of an image, the index of an earlier duplicate, and their cosine similarity.
type Duplicate = (usize, usize, f64);
type Outliers = Vec<(usize, f64)>;

/// Finds duplicates and outliers by comparing all pairs of images.
fn neighbours(embeddings: &Embeddings) -> (Vec<Duplicate>, Outliers) {
    let centred = |of: &Tensor| of - of.mean_dim([1].as_slice(), true, Kind::Float);
    let (features, small) = (
        l2_normalize(&embeddings.features),
        l2_normalize(&centred(&embeddings.small)),
    );
    let images = features.size()[0];
    let rows = (MAX_SIMILARITIES / images).clamp(1, images);
    let (mut copies, mut likeness) = (Vec::new(), Vec::new());
    for first in (0..images).step_by(rows as usize) {
        let count = rows.min(images - first);
        let part = |of: &Tensor| of.narrow(0, first, count).matmul(&of.tr());
        let alike = part(&features);
        // The nearest neighbours include the image itself, with similarity 1.
        let (nearest, _) = alike.topk((NEIGHBOURS + 1).min(images), 1, true, true);
        likeness.extend(numbers(
            &((nearest.sum_dim_intlist([1].as_slice(), false, Kind::Float) - 1.0)
                / NEIGHBOURS as f64),
        ));
        let same = alike
            .ge(DUPLICATE_COSINE)
            .logical_and(&part(&small).ge(DUPLICATE_CORRELATION));
        let earlier = (alike * same).tril(first - 1);
        let (most, which) = earlier.max_dim(1, false);
        let which = Vec::<i64>::try_from(&which).unwrap_or_default();
        for ((most, which), image) in numbers(&most).into_iter().zip(which).zip(first as usize..) {
            if most > 0.0 {
                copies.push((image, which as usize, most));
            }
        }
    }
    (copies, outliers(&likeness, &embeddings.lines))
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

    /// Returns the embeddings and labels of 40 images in two noisy clusters.
    fn embeddings() -> (Embeddings, Vec<i64>) {
        let options = (Kind::Float, Device::Cpu);
        tch::manual_seed(1);
        let labels = Tensor::arange(40, (Kind::Int64, Device::Cpu)).remainder(2);
        let directions = Tensor::zeros([2, 20], options);
        let _ = directions.get(0).narrow(0, 0, 8).fill_(3.0);
        let _ = directions.get(1).narrow(0, 8, 8).fill_(3.0);
        let embeddings = Embeddings {
            features: directions.index_select(0, &labels) + Tensor::randn([40, 20], options),
            small: Tensor::randn([40, 100], options),
            lines: (100..140).collect(),
        };
        (embeddings, Vec::try_from(&labels).unwrap())
    }

    #[test]
    fn copies_in_two_sets_come_first_and_a_class_of_one_image_is_not_judged() {
        let (embeddings, mut labels) = embeddings();
        labels[39] = 2;
        let mut sets = [0; 40];
        sets[8] = 1;
        for (copy, of) in [(10, 2), (8, 4)] {
            for part in [&embeddings.features, &embeddings.small] {
                part.get(copy).copy_(&part.get(of));
            }
        }
        let _ = embeddings.features.get(8).get(0).g_add_scalar_(0.5);
        let found = find(&embeddings, &labels, &sets).unwrap();
        let pairs: Vec<_> = found
            .copies
            .iter()
            .map(|(one, other, _)| (*one, *other))
            .collect();
        assert_eq!(pairs, [(108, 104), (110, 102)], "{found:?}");
        assert_eq!(found.recognized[39], None);
        assert!(found.labels.is_empty(), "{found:?}");
    }

    #[test]
    fn a_swapped_label_a_copy_and_a_stranger_are_found() {
        let (embeddings, mut labels) = embeddings();
        let clean = find(&embeddings, &labels, &[0; 40]).unwrap();
        assert!(
            clean.labels.is_empty() && clean.copies.is_empty(),
            "{clean:?}"
        );
        assert!(clean.recognized.iter().all(|right| *right == Some(true)));
        labels[6] = 1;
        let copy = |of: &Tensor| of.get(30).copy_(&of.get(4));
        copy(&embeddings.features);
        copy(&embeddings.small);
        let stranger = embeddings.features.get(21).zero_();
        let _ = stranger.narrow(0, 16, 4).fill_(9.0);
        let found = find(&embeddings, &labels, &[0; 40]).unwrap();
        // The outlier may also be reported as a wrong label.
        let wrong: Vec<_> = found
            .labels
            .iter()
            .map(|(image, like, _)| (*image, *like))
            .collect();
        assert!(wrong.contains(&(106, 0)) && wrong.len() <= 2, "{found:?}");
        assert_eq!(found.copies.len(), 1, "{found:?}");
        assert_eq!((found.copies[0].0, found.copies[0].1), (130, 104));
        assert_eq!(found.strangers[0].0, 121, "{found:?}");
        let named = found.named(2);
        assert!(
            [106, 130, 104, 121]
                .iter()
                .all(|image| named.contains(image)),
            "{named:?}"
        );
        assert!(found.named(0).is_empty());
    }
}
