//! Chooses the unlabelled images that would teach the model most.
//!
//! The method is uncertainty herding (Bae, Oliveira and Sutherland: "Uncertainty herding: one active learning method for
//! all label budgets", 2025). Each next image is the one that best covers doubtful images which no earlier choice
//! covers, so any beginning of the queue is a good batch. Only a shortlist is compared pairwise, which keeps time and
//! memory linear in the number of images.

use std::collections::BinaryHeap;
use std::iter::zip;

use protocol::{Objective, SplitMix64};
use tch::{Kind, Tensor};

use crate::inference::model::l2_normalize;
use crate::inference::{rows_of, values};

/// The shortlist has this many doubtful images for each one that is chosen.
const SHORTLIST_FACTOR: usize = 12;
/// The longest shortlist. Without uncertainty, this many random images stand for all.
const SAMPLE: usize = 4000;
/// The mean size of a cluster of the first batch.
const CLUSTER_SIZE: usize = 10;
const KMEANS_ITERATIONS: usize = 10;

/// Returns how doubtful each row of `logits` is, from 0 to 1. A regression does not tell.
pub fn uncertainty(objective: Objective, logits: &Tensor) -> Option<Tensor> {
    let margin = match objective {
        Objective::SingleLabel => {
            let (highest, _) = logits.softmax(1, Kind::Float).topk(2, 1, true, true);
            highest.select(1, 0) - highest.select(1, 1)
        }
        Objective::MultiLabel => (logits.sigmoid() * 2.0 - 1.0).abs().amin([1], false),
        Objective::Regression => return None,
    };
    Some(-margin + 1.0)
}

/// Returns at most `count` of the rows `pool` of `features`, the most useful first. `uncertainty` has a value for each
/// of `pool`, and `labelled` are the rows that have labels.
pub fn choose(
    features: &Tensor,
    pool: &[usize],
    uncertainty: Option<&[f32]>,
    labelled: &[usize],
    count: usize,
) -> Vec<usize> {
    let mut shortlist = Vec::from_iter(0..pool.len());
    let mut labelled = labelled.to_vec();
    let mut random = SplitMix64::new(0);
    random.shuffle(&mut shortlist);
    random.shuffle(&mut labelled);
    labelled.truncate(SAMPLE);
    let weight = |at: &usize| uncertainty.map_or(1.0, |all| all[*at]);
    shortlist.sort_by(|one, other| weight(other).total_cmp(&weight(one)));
    shortlist.truncate(uncertainty.map_or(SAMPLE, |_| SAMPLE.min(SHORTLIST_FACTOR * count)));
    if shortlist.is_empty() {
        return Vec::new();
    }
    let rows = Vec::from_iter(shortlist.iter().map(|at| pool[*at]));
    let mean = features.mean_dim([0].as_slice(), true, Kind::Float);
    let unit = |rows: &[usize]| l2_normalize(&(rows_of(features, rows) - &mean));
    let candidates = unit(&rows);
    let covered = match labelled.is_empty() {
        true => vec![0.0; rows.len()],
        false => values(&kernel(&candidates, &unit(&labelled)).amax([1], false)),
    };
    let weights = Vec::from_iter(shortlist.iter().map(weight));
    let chosen = cover(
        &values(&kernel(&candidates, &candidates)),
        &weights,
        covered,
        count,
    );
    chosen.into_iter().map(|at| rows[at]).collect()
}

/// Returns the Gaussian kernel of two sets of unit vectors.
fn kernel(one: &Tensor, other: &Tensor) -> Tensor {
    ((one.matmul(&other.tr()) - 1.0) * 2.0).exp()
}

/// Greedily maximizes the weighted sum of each image's highest similarity to a chosen one, which starts at `covered`.
/// A gain can only fall, so only the leading one is computed again (Minoux, 1978).
fn cover(similarities: &[f32], weights: &[f32], mut covered: Vec<f32>, count: usize) -> Vec<usize> {
    let row = |at: usize| &similarities[at * weights.len()..][..weights.len()];
    // The bits of numbers that are not negative have the order of the numbers.
    let mut bounds = BinaryHeap::from_iter((0..weights.len()).map(|at| (u32::MAX, at)));
    let mut chosen = Vec::new();
    while chosen.len() < count
        && let Some((_, at)) = bounds.pop()
    {
        let gains = zip(row(at), &covered)
            .zip(weights)
            .map(|((new, old), weight)| (new - old).max(0.0) * weight);
        let gain = gains.sum::<f32>().abs().to_bits();
        if bounds.peek().is_some_and(|(bound, _)| gain < *bound) {
            bounds.push((gain, at));
            continue;
        }
        zip(&mut covered, row(at)).for_each(|(old, new)| *old = old.max(*new));
        chosen.push(at);
    }
    chosen
}

/// Groups the `features` of chosen images by spherical k-means. The first rows are diverse, so they are its start.
pub(super) fn clusters(features: &Tensor) -> Vec<usize> {
    let unit = l2_normalize(&(features - features.mean_dim([0].as_slice(), true, Kind::Float)));
    let count = (unit.size()[0] as usize).div_ceil(CLUSTER_SIZE);
    let mut centres = unit.narrow(0, 0, count as i64);
    let nearest = |centres: &Tensor| unit.matmul(&centres.tr()).argmax(1, false);
    for _ in 0..KMEANS_ITERATIONS {
        centres = l2_normalize(&centres.zeros_like().index_add(0, &nearest(&centres), &unit));
    }
    values(&nearest(&centres))
        .into_iter()
        .map(|cluster| cluster as usize)
        .collect()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use tch::kind::FLOAT_CPU;

    use super::*;

    /// Returns 40 rows in four tight clusters. Row `i` belongs to cluster `i % 4`.
    fn features() -> Tensor {
        Tensor::eye(4, FLOAT_CPU).repeat([10, 1]) + Tensor::rand([40, 4], FLOAT_CPU) * 0.01
    }

    #[test]
    fn the_choice_is_doubtful_and_diverse_and_unlike_what_has_labels() {
        let pool = Vec::from_iter(4..40);
        let chosen = |uncertainty: Option<&[f32]>, labelled: &[usize], count| {
            let rows = choose(&features(), &pool, uncertainty, labelled, count);
            Vec::from_iter(BTreeSet::from_iter(rows.iter().map(|row| row % 4)))
        };
        assert_eq!(chosen(None, &[], 4), [0, 1, 2, 3]);
        assert_eq!(chosen(None, &[0, 2], 2), [1, 3]);
        // Uncertainty alone would take two images of the last cluster.
        assert_eq!(
            chosen(Some(&[0.0, 0.8, 0.1, 0.9].repeat(9)), &[], 2),
            [1, 3]
        );
        assert_eq!(
            BTreeSet::from_iter(choose(&features(), &pool, None, &[], 99)).len(),
            36
        );
        assert!(choose(&features(), &[], None, &[0], 5).is_empty());
    }

    #[test]
    fn similar_images_share_a_cluster() {
        assert_eq!(clusters(&features()), [0, 1, 2, 3].repeat(10));
    }
}
