//! Estimates the window of one band from many files, and counts the levels that a window leaves to each of them.

use std::collections::BTreeMap;

use models::bands::Window;

use crate::declared::Scaling;
use crate::extremes::{Band, bulk, is_usual_fill, quantile, sorted};
use crate::levels::{robust_window, rounded_window};

/// An extreme stands out if it lies beyond the window by this share of its width.
const STANDS_OUT: f32 = 0.25;
/// Speckle reaches further than that, so an object that the classes do not confirm must lie a whole width beyond.
const FAR_OUT: f32 = 1.0;
/// A statistic of the files tells their classes apart if these explain this share of its variance.
const TELLING: f64 = 0.25;
/// Extremes matter if they tell the classes apart at least this well, relative to the bulk of the values.
const RIVALS_BULK: f64 = 0.8;
/// A widened window keeps the extremes of this share of the files in which they stand out.
const KEPT: f64 = 0.9;

/// A band of one file.
#[derive(Debug, Clone)]
pub(super) struct Observed {
    /// The index of the file.
    pub(super) file: usize,
    /// The file's class, or its stratum of similar targets.
    pub(super) class: u32,
    pub(super) band: Band,
}

impl Observed {
    pub(super) fn scaled(&self, scaling: Scaling) -> Self {
        let ends = |ends: [f32; 2]| {
            let [low, high] = ends.map(|end| scaling.apply(end));
            if scaling.scale < 0.0 {
                [high, low]
            } else {
                [low, high]
            }
        };
        let band = Band {
            sample: sorted(self.band.sample.iter().map(|value| scaling.apply(*value))),
            fills: Vec::new(),
            peaks: ends(self.band.peaks),
            objects: ends(self.band.objects),
            is_noise: self.band.is_noise,
        };
        Self { band, ..*self }
    }

    /// Returns the number of levels between the darkest and the brightest part. A constant band has nothing to lose.
    pub(super) fn levels(&self, window: Window) -> Option<f32> {
        let [low, high] = bulk(&self.band.sample)?;
        let [low, high] = [
            low.min(self.band.objects[0]),
            high.max(self.band.objects[1]),
        ];
        let kept = high.min(window.high) - low.max(window.low);
        (low < high).then(|| 1.0 + kept.max(0.0) * window.factor())
    }
}

/// Removes the fill values from the samples, and returns them. A file's suspects are no fill if the other values of all
/// files together come near them.
pub(super) fn remove_fills(observed: &mut [Observed]) -> Vec<f32> {
    let mut suspects = Vec::from_iter(observed.iter().flat_map(|own| own.band.fills.clone()));
    let is_blank = |band: &Band| {
        let peak = band.peaks[0];
        peak == band.peaks[1] && (is_usual_fill(peak) || suspects.contains(&peak))
    };
    let (blank, others): (Vec<&Band>, Vec<&Band>) = observed
        .iter()
        .map(|own| &own.band)
        .partition(|band| is_blank(band));
    suspects.extend(blank.iter().map(|band| band.peaks[0]));
    suspects = sorted(suspects);
    suspects.dedup();
    if suspects.is_empty() {
        return suspects;
    }
    let measured = others.into_iter().flat_map(|band| {
        let values = band.sample.iter().copied();
        values.filter(|value| !band.fills.contains(value))
    });
    let measured = Vec::from_iter(measured);
    if measured.iter().all(|value| *value == measured[0]) {
        return Vec::new();
    }
    let Window { low, high } = robust_window(measured);
    suspects.retain(|fill| (low - fill).max(fill - high) > high - low);
    for Observed { band, .. } in observed {
        band.sample.retain(|value| !suspects.contains(value));
    }
    suspects
}

/// The windows of a band.
#[derive(Debug, Clone, Copy)]
pub(super) struct Estimate {
    /// The window that holds all but the extremes.
    pub(super) usual: Window,
    /// The same, widened to the extremes that are signal.
    pub(super) window: Window,
}

impl Estimate {
    pub(super) fn of(observed: &[Observed]) -> Self {
        let values = observed.iter().flat_map(|own| &own.band.sample);
        let usual = robust_window(values.copied().collect());
        let observed = Vec::from_iter(observed.iter().filter(|own| !own.band.sample.is_empty()));
        let [below, above] = [0, 1].map(|end| reach(&observed, usual, end));
        let window = match below + above > 0.0 {
            true => rounded_window(usual.low - below, usual.high + above),
            false => usual,
        };
        Self { usual, window }
    }

    pub(super) fn is_widened(&self) -> bool {
        self.window != self.usual
    }
}

/// Returns how far signal reaches beyond the lower (0) or the upper (1) `end` of a window.
///
/// Widening costs the bulk of the values their contrast. It pays if the extremes tell the classes apart, or if they are
/// objects on a background of noise that does not.
fn reach(observed: &[&Observed], window: Window, end: usize) -> f32 {
    let width = window.high - window.low;
    let beyond = |ends: [f32; 2]| [window.low - ends[0], ends[1] - window.high][end].max(0.0);
    let of_sample = |statistic: &dyn Fn(&[f32]) -> Option<f32>| {
        explained(observed, |band| statistic(&band.sample).unwrap_or(0.0))
    };
    let by_level = of_sample(&|sample| quantile(sample, 0.5));
    let by_spread = of_sample(&|sample| Some(quantile(sample, 0.75)? - quantile(sample, 0.25)?));
    let by_bulk = by_level.max(by_spread);
    let noisy = observed.iter().filter(|own| own.band.is_noise).count();
    let is_background = 2 * noisy > observed.len() && by_bulk < TELLING;
    let reach_of = |ends: fn(&Band) -> [f32; 2], is_signal: bool| {
        let by_extremes = explained(observed, |band| (beyond(ends(band)) / width).ln_1p());
        let least = match by_extremes >= TELLING.max(RIVALS_BULK * by_bulk) {
            true => STANDS_OUT,
            false => is_signal.then_some(FAR_OUT)?,
        };
        let distances = observed.iter().map(|own| beyond(ends(&own.band)));
        let distances = sorted(distances.filter(|distance| *distance > least * width));
        // The extreme of a single file is an accident.
        let (_, recurring) = distances.split_last()?;
        quantile(recurring, KEPT)
    };
    reach_of(|band| band.objects, is_background)
        .or_else(|| reach_of(|band| band.peaks, false))
        .unwrap_or(0.0)
}

/// Returns the share of the variance of a `statistic` that the classes explain, less what chance would (ω²).
fn explained(observed: &[&Observed], statistic: impl Fn(&Band) -> f32) -> f64 {
    let mut classes = BTreeMap::<u32, Vec<f64>>::new();
    for own in observed {
        let values = classes.entry(own.class).or_default();
        values.push(statistic(&own.band).into());
    }
    let squares = |values: &Vec<f64>| {
        let mean = values.iter().sum::<f64>() / values.len() as f64;
        values
            .iter()
            .map(|value| (value - mean).powi(2))
            .sum::<f64>()
    };
    let total = squares(&classes.values().flatten().copied().collect());
    if total <= 0.0 || observed.len() < 2 * classes.len() {
        return 0.0;
    }
    let within: f64 = classes.values().map(squares).sum();
    let error = within / (observed.len() - classes.len()) as f64;
    (total - within - (classes.len() - 1) as f64 * error) / (total + error)
}
