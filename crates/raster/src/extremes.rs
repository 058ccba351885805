//! Examines the lowest and the highest values of a band, which a sample misses: fill values, small objects and hot pixels.

use crate::image::Raster;

/// The share at each end of a band's values that does not belong to their bulk.
const TAIL: f64 = 0.02;
/// Gaussian noise spans about 4 of the median differences between neighbours, and speckle about 6.
const NOISE_SPAN: f32 = 8.0;
/// A value that is this many spans away from the bulk is a fill value wherever it lies.
const REMOTE: f32 = 1000.0;
/// The most fill values of a band.
const MAX_FILLS: usize = 3;

/// Returns the value below which `share` of the `sorted` values lie.
pub(crate) fn quantile(sorted: &[f32], share: f64) -> Option<f32> {
    let last = sorted.len().checked_sub(1)?;
    Some(sorted[(share * last as f64).round() as usize])
}

pub(crate) fn sorted(values: impl IntoIterator<Item = f32>) -> Vec<f32> {
    let mut values = Vec::from_iter(values);
    values.sort_unstable_by(f32::total_cmp);
    values
}

/// Returns the ends of the bulk of `sorted` values.
pub(crate) fn bulk(sorted: &[f32]) -> Option<[f32; 2]> {
    Some([quantile(sorted, TAIL)?, quantile(sorted, 1.0 - TAIL)?])
}

/// Whether programs use `value` for missing data: 0, a limit of an integer type, or a number such as -999 or 9999.9.
pub(crate) fn is_usual_fill(value: f32) -> bool {
    let limits = [0.0, -1.0, -128.0, 255.0, -32767.0, 32767.0, 65535.0];
    let wide_limits = [i32::MIN as f32, i32::MAX as f32, u32::MAX as f32];
    let digits = value.abs().to_string();
    let is_nines = digits.starts_with("99") && digits.trim_matches(['9', '.']).is_empty();
    limits.contains(&value) || wide_limits.contains(&value) || is_nines
}

/// Returns the values of a band that look like undeclared marks of missing data. Such a value is an extreme that recurs,
/// is further from the other values than these span, and is either a usual mark or lies along an edge of the image.
/// `sample` is sorted.
pub(crate) fn fill_values(raster: &Raster, band: usize, sample: &[f32]) -> Vec<f32> {
    let (values, width) = (&raster.bands[band], raster.width as usize);
    let is_on_edge = |fill: f32| {
        let sides = values.chunks_exact(width);
        let sides = sides.flat_map(|row| [&row[0], &row[width - 1]]);
        let edge = values[..width]
            .iter()
            .chain(&values[values.len() - width..]);
        let count = edge.chain(sides).filter(|value| **value == fill).count();
        8 * count >= width + raster.height as usize
    };
    let mut fills = Vec::new();
    while fills.len() < MAX_FILLS {
        let is_left = |value: &f32| raster.is_measured(*value) && !fills.contains(value);
        let extremes = values.iter().copied().filter(is_left);
        let extremes = extremes.fold([f32::NAN; 2], |[low, high], value| {
            [low.min(value), high.max(value)]
        });
        // Fill at both ends would hide itself if only one end were left out.
        let is_inner = |value: &f32| is_left(value) && !extremes.contains(value);
        let inner = Vec::from_iter(sample.iter().copied().filter(is_inner));
        let Some([low, high]) = bulk(&inner).filter(|[low, high]| low < high) else {
            break;
        };
        let is_fill = |fill: &f32| {
            let spans = (low - fill).max(fill - high) / (high - low);
            spans > 1.0
                && values
                    .iter()
                    .filter(|value| *value == fill)
                    .nth(1)
                    .is_some()
                && (spans > REMOTE || is_usual_fill(*fill) || is_on_edge(*fill))
        };
        let found = Vec::from_iter(extremes.into_iter().filter(is_fill));
        if found.is_empty() {
            break;
        }
        fills.extend(found);
    }
    fills
}

/// What is known about one band of one file.
#[derive(Debug, Clone, Default)]
pub(crate) struct Band {
    /// Some measurements in ascending order, including fill values.
    pub(crate) sample: Vec<f32>,
    pub(crate) fills: Vec<f32>,
    /// The lowest and the highest measurement apart from `fills`.
    pub(crate) peaks: [f32; 2],
    /// The same among the values that two neighbouring pixels reach too, which excludes hot and dead pixels.
    pub(crate) objects: [f32; 2],
    /// Whether the bulk of the values shows nothing but noise.
    pub(crate) is_noise: bool,
}

impl Band {
    /// Keeps about `most` values.
    pub(crate) fn of(raster: &Raster, band: usize, most: usize) -> Self {
        let sample = sorted(raster.sample(band, most));
        let fills = fill_values(raster, band, &sample);
        let counts = |value: &f32| raster.is_measured(*value) && !fills.contains(value);
        let values = &raster.bands[band];
        let pairs = values.windows(2).step_by(values.len().div_ceil(most) | 1);
        let pairs = pairs.filter(|pair| pair.iter().all(counts));
        let differences = sorted(pairs.map(|pair| (pair[0] - pair[1]).abs()));
        let noise = quantile(&differences, 0.5).unwrap_or(0.0);
        let rest = Vec::from_iter(sample.iter().copied().filter(counts));
        let [(lowest, dark), (highest, bright)] =
            [-1.0, 1.0].map(|sign| furthest(values, raster.width as usize, sign, counts));
        Self {
            is_noise: bulk(&rest).is_none_or(|[low, high]| high - low <= NOISE_SPAN * noise),
            peaks: [lowest, highest],
            objects: [dark, bright],
            sample,
            fills,
        }
    }
}

/// Returns the value that lies furthest in the direction of `sign`, and the furthest that two neighbours reach too.
fn furthest(values: &[f32], width: usize, sign: f32, counts: impl Fn(&f32) -> bool) -> (f32, f32) {
    let (mut peak, mut object) = (f32::NEG_INFINITY, f32::NEG_INFINITY);
    for (at, value) in values.iter().enumerate() {
        if sign * value <= object || !counts(value) {
            continue;
        }
        peak = peak.max(sign * value);
        let around = |at: usize, length: usize| at.saturating_sub(1)..(at + 2).min(length);
        let mut best = [f32::NEG_INFINITY; 2];
        for row in around(at / width, values.len() / width) {
            for other in around(at % width, width).map(|column| row * width + column) {
                if other != at && counts(&values[other]) {
                    let value = sign * values[other];
                    best = [best[0].max(value), best[1].max(best[0].min(value))];
                }
            }
        }
        object = object.max(best[1].min(sign * value));
    }
    (sign * peak, sign * object)
}
