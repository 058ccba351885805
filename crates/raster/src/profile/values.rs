//! Compares the values of an image with those of the training images.
//!
//! The profile has the range, over the training images, of each band's low end, median, high end and spread. An input
//! may exceed these by a margin. A wrong unit or offset moves all bands alike, whereas an unusual subject moves few, so
//! the excess is averaged over the bands, and a single band needs a larger one.

use models::bands::Window;
use models::preprocessing::Preprocessing;
use protocol::warning::{Warning, WarningKind};
use serde::{Deserialize, Serialize};

use super::observation::Band;
use super::{Observation, Profile};

/// The number of training images for which the margins are given. They narrow slowly with more, and widen with fewer.
pub(super) const REFERENCE_IMAGES: f32 = 40.0;
pub(super) const NARROWING: f32 = 0.3;
/// The margin of a quantile, whose constant part is a share of the band's extent.
const QUANTILE: Margin = Margin(0.5, 0.08);
/// The margin of the logarithm of the spread.
const SPREAD: Margin = Margin(0.3, 0.7);
/// The margin below the logarithm of a positive quantile. Division by any factor moves it by little more than its range.
const DARKNESS: Margin = Margin(0.2, 0.4);
/// An image is nearly blank if its spread is less than this share of the extent.
const BLANK: f32 = 0.125;
/// The number of margins by which one band may exceed its ranges.
const SINGLE_BAND: f32 = 3.0;
/// The number of margins for 8-bit levels, which have no units that could be wrong.
const BYTES: f32 = 2.0;
/// One in this many training images may lie beyond each end of a range, so that an odd file does not widen it. Leaving
/// out more would put over 1 % of sound images beyond that end.
const IMAGES_PER_OUTLIER: usize = 200;

/// The floor of an image may exceed the third quartile of the training images' by this many interquartile ranges, and
/// their highest by this share of a typical image's span.
const FLOOR: Margin = Margin(5.0, 0.05);
/// With fewer training images, the quartiles mean nothing.
const MIN_IMAGES_FOR_FLOOR: usize = 16;

/// Without a profile, a band is lost if less than this share of its values is in its window. A CT window leaves more.
const MIN_SHARE_INSIDE: f32 = 0.02;
/// A band is far from its window if the gap between them exceeds this share of the window.
const FAR: f32 = 0.25;
/// An ignored offset is named if applying it brings this share of the values into the window.
const REGAINED: f32 = 0.1;

/// A share of the range among the training images, and a constant.
#[derive(Clone, Copy)]
struct Margin(f32, f32);

impl Margin {
    /// Returns by how many margins `value` lies below and above `range`.
    fn excess(self, value: f32, [low, high]: [f32; 2], unit: f32, images: usize) -> [f32; 2] {
        let scarcity = REFERENCE_IMAGES / images as f32;
        let varying = self.0 * (high - low) * scarcity.min(1.0).powf(NARROWING);
        let margin = (varying + self.1 * unit) * scarcity.max(1.0).sqrt();
        [low - value, value - high].map(|gap| (gap / margin).max(0.0))
    }
}

/// The lowest and the highest of some statistics of a band among the training images.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct BandRanges {
    low: [f32; 2],
    median: [f32; 2],
    high: [f32; 2],
    /// The distance from the low end to the high end.
    spread: [f32; 2],
    /// The median of the high ends.
    pub(super) typical_high: f32,
    /// Whether some images have no measurements in this band.
    may_be_empty: bool,
}

impl BandRanges {
    pub(super) fn of(images: &[Observation], band: usize) -> Option<Self> {
        let measured = |image: &Observation| Some(image.bands.get(band)?.as_ref()?.quantiles);
        let quantiles = Vec::from_iter(images.iter().filter_map(measured));
        let last = quantiles.len().checked_sub(1)?;
        let sorted = |statistic: fn(&[f32; 3]) -> f32| {
            let mut values = Vec::from_iter(quantiles.iter().map(statistic));
            values.sort_unstable_by(f32::total_cmp);
            values
        };
        let highs = sorted(|[.., high]| *high);
        Some(Self {
            low: trimmed_range(&sorted(|[low, ..]| *low)),
            median: trimmed_range(&sorted(|[_, median, _]| *median)),
            high: trimmed_range(&highs),
            spread: trimmed_range(&sorted(|[low, _, high]| high - low)),
            typical_high: highs[last / 2],
            may_be_empty: quantiles.len() < images.len(),
        })
    }

    /// Returns the lowest low end and the highest high end.
    pub(super) fn extent(&self) -> [f32; 2] {
        [self.low[0], self.high[1]]
    }

    /// Returns by how many margins `band` exceeds the ranges in each respect. `window` has the model's 256 levels.
    fn excess(&self, band: &Band, window: Window, images: usize) -> Vec<f32> {
        let [low, median, high] = band.quantiles;
        let level = (window.high - window.low) / 255.0;
        // Differences of a few levels mean nothing to the model, even in a band that was constant.
        let width = (self.high[1] - self.low[0]).max(16.0 * level);
        let quantiles = [(low, self.low), (median, self.median), (high, self.high)];
        let linear = quantiles.map(|(value, range)| QUANTILE.excess(value, range, width, images));
        let logarithm = |spread: f32| (spread + width / 255.0).ln();
        let mut spread = SPREAD.excess(
            logarithm(high - low),
            self.spread.map(logarithm),
            1.0,
            images,
        );
        // Where some training images are nearly blank, as at the ends of a volume, others may be wholly so.
        let has_blanks = self.spread[0] < BLANK * width;
        if has_blanks && low == high {
            spread = [0.0; 2];
        }
        let is_positive = self.low[0] > 0.0 || self.low[0] == 0.0 && !has_blanks;
        let darkness = |value: f32, range: [f32; 2]| match is_positive && range[0] > 0.0 {
            true => {
                let value = value.max(f32::MIN_POSITIVE).ln();
                DARKNESS.excess(value, range.map(f32::ln), 1.0, images)[0]
            }
            false => 0.0,
        };
        // A bright subject on a black background has a low median too.
        let dark_median = match high < self.high[1] / 4.0 {
            true => darkness(median, self.median),
            false => 0.0,
        };
        let dark = [dark_median, darkness(high, self.high)];
        [linear.as_flattened(), &spread, &dark].concat()
    }
}

/// Returns the lowest and the highest of some `sorted` values, apart from outliers. There must be at least one.
pub(super) fn trimmed_range(sorted: &[f32]) -> [f32; 2] {
    let outliers = sorted.len() / IMAGES_PER_OUTLIER;
    [sorted[outliers], sorted[sorted.len() - 1 - outliers]]
}

pub(super) fn other_values(
    profile: &Profile,
    image: &Observation,
    preprocessing: &Preprocessing,
) -> Option<Warning> {
    let range = &preprocessing.intensity_range;
    let tolerance = match image.encoding.is_bytes && !range.is_fixed() {
        true => BYTES,
        false => 1.0,
    };
    let mut excesses = Vec::new();
    for (index, (band, ranges)) in image.bands.iter().zip(&profile.bands).enumerate() {
        match (band, ranges) {
            (Some(band), Some(ranges)) => {
                let window = range.window(index);
                let excess = ranges.excess(band, window.unwrap_or(Window::BYTES), profile.images);
                excesses.push((excess, index, band, ranges));
            }
            (None, Some(ranges)) if !ranges.may_be_empty => {
                let cause = format!("has no measurements in the model's band {}", index + 1);
                let remedy = "give it all bands, or leave it out";
                return Some(Warning::new(WarningKind::NoMeasurements, cause, remedy));
            }
            _ => {}
        }
    }
    let largest = |excess: &[f32]| excess.iter().copied().fold(0.0, f32::max);
    let worst = excesses
        .iter()
        .max_by(|one, other| largest(&one.0).total_cmp(&largest(&other.0)));
    let (excess, index, band, ranges) = worst?;
    let is_shared = (0..excess.len()).any(|respect| {
        let sum: f32 = excesses.iter().map(|(excess, ..)| excess[respect]).sum();
        sum > tolerance * excesses.len() as f32
    });
    if !is_shared && largest(excess) <= tolerance * SINGLE_BAND {
        // Training images in several units widen the ranges, but not what the model can see.
        let bands = with_windows(image, preprocessing);
        let far = Vec::from_iter(
            bands
                .iter()
                .filter(|(_, band, window)| is_far(band, *window)),
        );
        return (2 * far.len() > bands.len()).then(|| range_warning(image, far[0]));
    }
    let [low, high] = ranges.extent().map(short);
    let found = described(image, *index, band);
    let usual = format!("the training images have {low} to {high}");
    let cause = match range.window(*index) {
        Some(window) => format!(
            "has values {found}, which do not suit the model's --intensity-range {window}: {usual}"
        ),
        None => format!("has levels {found} of 255, which are unlike those of training: {usual}"),
    };
    let remedy = "check its units, offset, bit depth and band order";
    Some(Warning::new(WarningKind::InputValues, cause, remedy))
}

/// Returns the lowest low end and the highest high end of an image that has three bands or more.
fn ends(image: &Observation) -> Option<[f32; 2]> {
    let bands = image.bands.iter().flatten();
    let ends = bands.map(|band| [band.quantiles[0], band.quantiles[2]]);
    let ends = ends.reduce(|one, other| [one[0].min(other[0]), one[1].max(other[1])]);
    ends.filter(|_| image.band_count >= 3 && image.bands.len() >= 3)
}

/// Nearly every image has something dark in one of its bands. This floor therefore shows an offset even where the bands
/// vary too much to do so, as between water and clouds.
pub(super) fn highest_floor(images: &[Observation]) -> Option<f32> {
    let ends = Vec::from_iter(images.iter().filter_map(ends));
    let count = Some(ends.len()).filter(|count| *count >= MIN_IMAGES_FOR_FLOOR)?;
    let mut floors = Vec::from_iter(ends.iter().map(|[low, _]| *low));
    let mut spans = Vec::from_iter(ends.iter().map(|[low, high]| high - low));
    floors.sort_unstable_by(f32::total_cmp);
    spans.sort_unstable_by(f32::total_cmp);
    let [first, third] = [1, 3].map(|quarters| floors[quarters * count / 4]);
    let highest = trimmed_range(&floors)[1];
    Some((third + FLOOR.0 * (third - first)).max(highest + FLOOR.1 * spans[count / 2]))
}

pub(super) fn raised_floor(
    profile: &Profile,
    image: &Observation,
    preprocessing: &Preprocessing,
) -> Option<Warning> {
    let ([floor, _], highest) = (ends(image)?, profile.highest_floor?);
    (preprocessing.intensity_range.is_fixed() && floor > highest).then(|| {
        let floor = short(floor);
        let cause = format!(
            "has hardly a value below {floor} in any band, whereas the training images have far lower ones"
        );
        Warning::new(WarningKind::InputValues, cause, "check its offset")
    })
}

/// For a model without a profile, returns a warning if a fixed range leaves next to nothing of an image. One band
/// suffices only if it lies far from its window, because a single band may well be dark.
pub(super) fn outside_range(image: &Observation, preprocessing: &Preprocessing) -> Option<Warning> {
    let bands = with_windows(image, preprocessing);
    let regained = bands.iter().map(|(_, band, window)| {
        share_inside(band, *window, image.ignored_offset) - share_inside(band, *window, 0.0)
    });
    if regained.sum::<f32>() > REGAINED * bands.len() as f32 {
        return Some(offset_warning(
            image,
            "its values fit the model only with it",
        ));
    }
    let lost = Vec::from_iter(bands.iter().filter(|(_, band, window)| {
        let extreme = |pick| band.values.iter().copied().fold(f32::NAN, pick);
        let (low, high) = (extreme(f32::min as fn(f32, f32) -> f32), extreme(f32::max));
        let is_flat = low < high && (high - low) * window.factor() < 1.0;
        is_flat || share_inside(band, *window, 0.0) < MIN_SHARE_INSIDE
    }));
    let are_most = 2 * lost.len() > bands.len();
    let found = (lost.iter()).find(|(_, band, window)| are_most || is_far(band, *window))?;
    Some(range_warning(image, found))
}

/// A band with its index and its window.
type Windowed<'a> = (usize, &'a Band, Window);

/// Returns the bands that have measurements, or none without a fixed range.
fn with_windows<'a>(image: &'a Observation, preprocessing: &Preprocessing) -> Vec<Windowed<'a>> {
    let windowed = |index: usize| {
        let window = preprocessing.intensity_range.window(index)?;
        Some((index, image.bands[index].as_ref()?, window))
    };
    (0..image.bands.len()).filter_map(windowed).collect()
}

fn is_far(band: &Band, window: Window) -> bool {
    let [low, _, high] = band.quantiles;
    (low - window.high).max(window.low - high) > FAR * (window.high - window.low)
}

fn range_warning(image: &Observation, (index, band, window): &Windowed<'_>) -> Warning {
    let found = described(image, *index, band);
    let cause =
        format!("has values {found}, which do not suit the model's --intensity-range {window}");
    Warning::new(WarningKind::InputValues, cause, "check its units")
}

pub(super) fn offset_warning(image: &Observation, contrast: &str) -> Warning {
    let offset = image.ignored_offset;
    let cause = format!(
        "declares an offset of {offset} stored steps, which this run does not apply, but {contrast}"
    );
    let remedy =
        "store it as the training images are stored, or train a new run, which applies offsets";
    Warning::new(WarningKind::InputUnits, cause, remedy)
}

/// Returns the share of a band's measurements that lie in `window` once `offset` is added.
fn share_inside(band: &Band, window: Window, offset: f32) -> f32 {
    let measured = band.values.iter().filter(|value| !value.is_nan());
    let is_inside = |value: &&f32| (window.low..=window.high).contains(&(**value + offset));
    measured.clone().filter(is_inside).count() as f32 / measured.count() as f32
}

pub(super) fn described(image: &Observation, index: usize, band: &Band) -> String {
    let [low, _, high] = band.quantiles.map(short);
    match image.band_count {
        1 => format!("from {low} to {high}"),
        _ => format!("from {low} to {high} in band {}", index + 1),
    }
}

/// Rounds a value to five significant digits.
fn short(value: f32) -> f32 {
    format!("{value:.4e}").parse().unwrap_or(value)
}
