//! Detects bands that are in another order than in training, without their names.
//!
//! The profile has the mean and the standard deviation of three relations between two bands. An image is marked if its
//! relations are far more likely in another order. Where the training images vary too much to tell their bands apart, as
//! everyday photographs do, no order is.

use protocol::warning::{Warning, WarningKind};
use serde::{Deserialize, Serialize};

use super::Observation;
use super::observation::Band;

/// A band is related to this many that follow it, which keeps the profile of many bands small.
const NEIGHBOURS: usize = 12;
/// The least standard deviation of each relation.
const MIN_DEVIATION: Relations = [0.01, 0.01, 0.05];
/// The degrees of freedom of the Student's t-distribution that a relation is taken to follow.
const FREEDOM: f32 = 4.0;
/// An image is marked if another order of its bands raises the log-likelihood by this much, plus the logarithm of the
/// number of pairs, any of which might be swapped.
const MIN_GAIN: f32 = 8.0;
/// The order must also remove this share of the negative log-likelihood of the pairs that it affects. The other pairs do
/// not count, because they would hide a swap of two among many bands.
const MIN_SHARE: f32 = 0.3;
/// The most changes of the order that are tried in a row. More than one fit some order to any unusual subject, such as
/// water among fields, so they are kept for images whose relations have a mean negative log-likelihood above
/// [`GROSS_MISFIT`].
const MAX_CHANGES: usize = 8;
const GROSS_MISFIT: f32 = 2.0;
/// With fewer training images, the standard deviations mean nothing.
const MIN_IMAGES: usize = 16;

/// The contrast of two bands' means, that of their standard deviations, and Fisher's z of their correlation.
type Relations = [f32; 3];

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct Pair {
    pub(super) bands: [usize; 2],
    mean: Relations,
    std: Relations,
}

pub(super) fn pairs(images: &[Observation]) -> Vec<Pair> {
    let tables = Vec::from_iter(images.iter().filter_map(Table::of));
    let Some(first) = tables.first().filter(|_| tables.len() >= MIN_IMAGES) else {
        return Vec::new();
    };
    let rounded = |value: f32| (1000.0 * value).round() / 1000.0;
    let pair = |bands: [usize; 2]| {
        let average = |term: &dyn Fn(Relations) -> f32| {
            let sum: f32 = tables.iter().map(|table| term(table.get(bands))).sum();
            sum / tables.len() as f32
        };
        let mean = [0, 1, 2].map(|at| average(&|relations| relations[at]));
        let variance = [0, 1, 2].map(|at| average(&|relations| (relations[at] - mean[at]).powi(2)));
        Pair {
            bands,
            mean: mean.map(rounded),
            std: variance.map(f32::sqrt).map(rounded),
        }
    };
    let near = all_pairs(first.bands).filter(|[one, other]| other - one <= NEIGHBOURS);
    near.map(pair).collect()
}

pub(super) fn other_order(pairs: &[Pair], images: usize, image: &Observation) -> Option<Warning> {
    let table = (!pairs.is_empty()).then(|| Table::of(image))??;
    let fit = Fit::new(pairs, images, &table);
    let hypotheses = table.bands * (table.bands - 1) / 2;
    let least = MIN_GAIN + (hypotheses as f32).ln();
    let needed = |before: f32| least.max(MIN_SHARE * before);
    let given = Vec::from_iter(0..table.bands);
    let order = match fit.total > GROSS_MISFIT * (3 * pairs.len()) as f32 {
        true => Some(fit.search(given)).filter(|order| fit.gain(order, needed).is_some()),
        false => fit.best_change(&given, needed).map(|(_, order)| order),
    };
    order.map(|order| {
        let numbers = Vec::from_iter(order.iter().map(|band| (band + 1).to_string()));
        let cause = format!(
            "has bands that resemble those of the training images only in the order {}",
            numbers.join(",")
        );
        let remedy = match order[..] {
            [2, 1, 0] => "check the order of its bands; OpenCV, for example, gives BGR for RGB",
            _ => "check the order of its bands",
        };
        Warning::new(WarningKind::BandOrder, cause, remedy)
    })
}

/// How well the relations of an image fit those of training.
struct Fit<'a> {
    pairs: &'a [Pair],
    table: &'a Table,
    /// The inverse standard deviations of each pair.
    precisions: Vec<Relations>,
    /// The negative log-likelihood of each pair in the image's own order.
    given: Vec<f32>,
    /// Its sum over the pairs of each band, and over all pairs.
    of_bands: Vec<f32>,
    total: f32,
}

impl<'a> Fit<'a> {
    fn new(pairs: &'a [Pair], images: usize, table: &'a Table) -> Self {
        // The standard deviations of few images are uncertain themselves.
        let widening = 1.0 + 4.0 / images as f32;
        let precisions = |pair: &Pair| {
            let variance = |at: usize| pair.std[at].powi(2) + MIN_DEVIATION[at].powi(2);
            [0, 1, 2].map(|at| 1.0 / (widening * variance(at).sqrt()))
        };
        let mut fit = Self {
            pairs,
            table,
            precisions: pairs.iter().map(precisions).collect(),
            given: Vec::new(),
            of_bands: vec![0.0; table.bands],
            total: 0.0,
        };
        for (index, pair) in pairs.iter().enumerate() {
            let cost = fit.cost(index, pair.bands);
            fit.given.push(cost);
            fit.total += cost;
            for band in pair.bands {
                fit.of_bands[band] += cost;
            }
        }
        fit
    }

    /// Returns the negative log-likelihood of pair number `index`, if these `bands` of the image take its place.
    fn cost(&self, index: usize, bands: [usize; 2]) -> f32 {
        let relations = self.table.get(bands);
        let factor = |at: usize| {
            let score = (relations[at] - self.pairs[index].mean[at]) * self.precisions[index][at];
            1.0 + score * score / FREEDOM
        };
        (FREEDOM + 1.0) / 2.0 * (factor(0) * factor(1) * factor(2)).ln()
    }

    /// Returns by how much `order` raises the log-likelihood, if that is more than `needed`. Its argument is the negative
    /// log-likelihood of the affected pairs in the image's own order.
    fn gain(&self, order: &[usize], needed: impl Fn(f32) -> f32) -> Option<f32> {
        let moved = (0..order.len()).filter(|band| order[*band] != *band);
        // This counts a pair of two moved bands twice, so it is only a bound. Most orders exceed it after a few pairs.
        let most: f32 = moved.map(|band| self.of_bands[band]).sum();
        let most = most.min(self.total);
        let allowed = most - needed(most);
        let mut before = 0.0;
        let mut after = 0.0;
        for (index, pair) in self.pairs.iter().enumerate() {
            let [one, other] = pair.bands;
            if order[one] != one || order[other] != other {
                before += self.given[index];
                after += self.cost(index, [order[one], order[other]]);
            }
            if after >= allowed {
                return None;
            }
        }
        Some(before - after).filter(|gain| *gain > needed(before))
    }

    /// Tries each permutation that [`changes`] derives from the band `order`. Returns the largest gain in log-likelihood and
    /// its permutation, or `None` if no gain exceeds the threshold that `needed` gives to [`Self::gain`].
    fn best_change(
        &self,
        order: &[usize],
        needed: impl Fn(f32) -> f32,
    ) -> Option<(f32, Vec<usize>)> {
        let gains = changes(order).filter_map(|order| Some((self.gain(&order, &needed)?, order)));
        gains.max_by(|one, other| one.0.total_cmp(&other.0))
    }

    /// Changes `order` for as long as that makes it more likely.
    fn search(&self, mut order: Vec<usize>) -> Vec<usize> {
        let mut gain = 0.0;
        for _ in 0..MAX_CHANGES {
            match self.best_change(&order, |_| gain) {
                Some(best) => (gain, order) = best,
                None => break,
            }
        }
        order
    }
}

/// Returns the orders that one mistake makes of `order`: its reverse, its rotations, two bands swapped, and a band moved
/// to the end or from there, as sorting names such as `B8A` does.
fn changes(order: &[usize]) -> impl Iterator<Item = Vec<usize>> {
    let changed = move |change: &dyn Fn(&mut [usize])| {
        let mut order = order.to_vec();
        change(&mut order);
        order
    };
    let swapped = all_pairs(order.len())
        .filter(|[one, other]| other - one <= NEIGHBOURS)
        .map(move |[one, other]| changed(&|order| order.swap(one, other)));
    let moved = (1..order.len()).flat_map(move |at| {
        [
            changed(&|order| order.rotate_left(at)),
            changed(&|order| order[at..].rotate_left(1)),
            changed(&|order| order[at..].rotate_right(1)),
        ]
    });
    swapped
        .chain(moved)
        .chain([changed(&|order| order.reverse())])
}

fn all_pairs(bands: usize) -> impl Iterator<Item = [usize; 2]> {
    (0..bands).flat_map(move |one| (one + 1..bands).map(move |other| [one, other]))
}

/// The relations between all bands of an image.
struct Table {
    bands: usize,
    relations: Vec<Relations>,
}

impl Table {
    /// Returns `None` for an image with only one band, or with an empty one.
    fn of(image: &Observation) -> Option<Self> {
        let bands: Vec<&Band> = image
            .bands
            .iter()
            .map(Option::as_ref)
            .collect::<Option<_>>()?;
        if image.band_count == 1 || bands.len() == 1 {
            return None;
        }
        let scores = Vec::from_iter(bands.iter().map(|band| standardized(band)));
        let mut relations = vec![[0.0; 3]; bands.len() * bands.len()];
        for [one, other] in all_pairs(bands.len()) {
            let mean = contrast(bands[one].mean, bands[other].mean);
            let deviation = contrast(bands[one].deviation, bands[other].deviation);
            // The factor keeps the z of equal bands finite.
            let z = (0.98 * mean_product(&scores[one], &scores[other]).clamp(-1.0, 1.0)).atanh();
            relations[one * bands.len() + other] = [mean, deviation, z];
            relations[other * bands.len() + one] = [-mean, -deviation, z];
        }
        Some(Self {
            bands: bands.len(),
            relations,
        })
    }

    fn get(&self, [one, other]: [usize; 2]) -> Relations {
        self.relations[one * self.bands + other]
    }
}

/// Returns the normalized difference, which does not depend on an image's brightness.
fn contrast(one: f32, other: f32) -> f32 {
    (one - other) / (one.abs() + other.abs()).max(f32::MIN_POSITIVE)
}

/// Returns the z-scores of a band's values. Those of missing values and of a constant band are 0.
fn standardized(band: &Band) -> Vec<f32> {
    let scores = band
        .values
        .iter()
        .map(|value| (value - band.mean) / band.deviation);
    scores
        .map(|score| if score.is_finite() { score } else { 0.0 })
        .collect()
}

fn mean_product(one: &[f32], other: &[f32]) -> f32 {
    // Independent sums let the compiler use vector instructions.
    let mut sums = [0.0; 8];
    let ((ones, rest), (others, other_rest)) = (one.as_chunks::<8>(), other.as_chunks::<8>());
    for (one, other) in ones.iter().zip(others) {
        for at in 0..8 {
            sums[at] += one[at] * other[at];
        }
    }
    let rest = rest.iter().zip(other_rest).map(|(one, other)| one * other);
    rest.chain(sums).sum::<f32>() / one.len() as f32
}
