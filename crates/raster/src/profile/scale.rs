//! Detects values that have been divided, as a lower bit depth or another unit does.
//!
//! A dark subject lowers the median and the high end of an image, but a division lowers all its quantiles alike,
//! including that of the background. An image is marked if one quantile is below those of training, and a common factor
//! brings all of them into their ranges. That second condition allows a far narrower margin than the ranges alone do.

use protocol::warning::{Warning, WarningKind};
use serde::{Deserialize, Serialize};

use super::Observation;
use super::values::{NARROWING, REFERENCE_IMAGES, described, trimmed_range};

/// An image is blank if no band reaches this share of its typical high end. Blank images say nothing about a factor.
const BLANK: f32 = 1.0 / 16.0;
/// A quantile that is typically below this share of the high end is zero, whatever the factor.
const NEGLIGIBLE: f32 = 0.02;
/// This share of the high end is added to each quantile, which keeps its logarithm finite.
const EPSILON: f32 = 0.002;
/// The logarithm of a quantile must lie this far below the lowest of training, and [`MIN_DROP`] below their median.
const MARGIN: f32 = 0.4;
const MIN_DROP: f32 = 0.9;
/// The least factor that is tried. Exposure explains smaller ones.
const MIN_FACTOR: f32 = 3.0;
/// With the factor, the logarithm of a quantile may lie this far outside its range.
const SLACK: f32 = 0.1;
/// With fewer training images, the lowest of them means nothing.
const MIN_IMAGES: usize = 16;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct Scale {
    /// The number of training images that are not blank.
    images: usize,
    /// The median of each band's high ends.
    highs: Vec<f32>,
    /// For each quantile of each band, its lowest, median and highest logarithm in those images, unless it is
    /// negligible.
    logarithms: Vec<[Option<[f32; 3]>; 3]>,
}

impl Scale {
    /// Returns `None` for few images, and for values that are often negative.
    pub(super) fn of(images: &[Observation]) -> Option<Self> {
        let typical = |band| {
            let [low, high] = [0, 2].map(|at| median(&sorted(images.iter(), band, at)));
            high.filter(|high| *high > 0.0 && low.is_some_and(|low| low >= 0.0))
        };
        let bands = 0..images.first()?.bands.len();
        let highs: Vec<f32> = bands.clone().map(typical).collect::<Option<_>>()?;
        let filled = Vec::from_iter(images.iter().filter(|image| !is_blank(image, &highs)));
        let logarithms = |band: usize, at: usize| {
            let values = sorted(filled.iter().copied(), band, at);
            let middle = median(&values).filter(|middle| *middle > NEGLIGIBLE * highs[band])?;
            let [lowest, highest] = trimmed_range(&values);
            Some([lowest, middle, highest].map(|value| logarithm(value, highs[band])))
        };
        let logarithms = Vec::from_iter(bands.map(|band| [0, 1, 2].map(|at| logarithms(band, at))));
        (filled.len() >= MIN_IMAGES).then_some(Self {
            images: filled.len(),
            highs,
            logarithms,
        })
    }

    pub(super) fn divided(&self, image: &Observation) -> Option<Warning> {
        if is_blank(image, &self.highs) {
            return None;
        }
        let margin = MARGIN * (REFERENCE_IMAGES / self.images as f32).powf(NARROWING);
        // The logarithms of the factors that bring each quantile to its lowest, median and highest value.
        let mut gaps = Vec::new();
        let usual = self.highs.iter().zip(&self.logarithms);
        for (index, (band, (high, logarithms))) in image.bands.iter().zip(usual).enumerate() {
            let quantiles = band.iter().flat_map(|band| band.quantiles);
            gaps.extend(quantiles.zip(logarithms).filter_map(|(value, usual)| {
                let own = logarithm(value, *high);
                Some((index, (*usual)?.map(|usual| usual - own)))
            }));
        }
        let is_low = |gap: &[f32; 3]| gap[0] > margin && gap[1] > MIN_DROP;
        let (index, _) = gaps.iter().find(|(_, gap)| is_low(gap))?;
        let least = (gaps.iter().map(|(_, gap)| gap[0] - SLACK)).fold(MIN_FACTOR.ln(), f32::max);
        let most = (gaps.iter().map(|(_, gap)| gap[2] + SLACK)).fold(f32::INFINITY, f32::min);
        if least >= most {
            return None;
        }
        // The quantile that varies least in training tells the factor best.
        let width = |gap: &[f32; 3]| gap[2] - gap[0];
        let gaps = gaps.iter().map(|(_, gap)| gap);
        let typical = gaps.min_by(|one, other| width(one).total_cmp(&width(other)))?[1];
        let cause = format!(
            "has values {}, which are below those of the training images, but fit them if multiplied by about {:.0}",
            described(image, *index, image.bands[*index].as_ref()?),
            typical.max(least).min(most).exp()
        );
        let remedy = "check its bit depth and units";
        Some(Warning::new(WarningKind::InputValues, cause, remedy))
    }
}

pub(super) fn has_whole_numbers(image: &Observation) -> bool {
    let mut quantiles = image.bands.iter().flatten().flat_map(|band| band.quantiles);
    quantiles.all(|value| value.fract() == 0.0)
}

/// For a model of whole numbers, returns a warning if each band varies by less than one. Where some training images are
/// blank, the ranges accept such an image.
pub(super) fn fractions(image: &Observation) -> Option<Warning> {
    let mut bands = image.bands.iter().flatten();
    let are_fractions = bands.all(|band| {
        let [low, _, high] = band.quantiles;
        low < high && high < low + 1.0
    });
    let first = image.bands.first()?.as_ref().filter(|_| are_fractions)?;
    let found = described(image, 0, first);
    let cause = format!("has values {found}, but the training images have whole numbers");
    let remedy = "check its units";
    Some(Warning::new(WarningKind::InputValues, cause, remedy))
}

/// Returns quantile number `at` of a band in each image that has measurements there, in ascending order.
fn sorted<'a>(images: impl Iterator<Item = &'a Observation>, band: usize, at: usize) -> Vec<f32> {
    let quantile = |image: &Observation| Some(image.bands.get(band)?.as_ref()?.quantiles[at]);
    let mut values = Vec::from_iter(images.filter_map(quantile));
    values.sort_unstable_by(f32::total_cmp);
    values
}

fn median(sorted: &[f32]) -> Option<f32> {
    sorted.get(sorted.len() / 2).copied()
}

fn is_blank(image: &Observation, highs: &[f32]) -> bool {
    let mut bands = image.bands.iter().zip(highs);
    bands.all(|(band, high)| band.iter().all(|band| band.quantiles[2] <= BLANK * high))
}

fn logarithm(value: f32, high: f32) -> f32 {
    (value.max(0.0) / high + EPSILON).ln()
}
