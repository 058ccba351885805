//! Measures whether a transform, such as a flip, turns the images of one class into those of another.
//!
//! A classifier's *margin* is its output for an image's own class minus that for the other class. A transform that
//! turns the two classes into each other reverses the margins of both. One that only makes the images unfamiliar
//! shrinks them, and one that only removes a cue of one class leaves those of the other as they are.

/// The fewest images that each side of a contrast needs.
pub(crate) const MIN_IMAGES: usize = 4;
/// The accepted probability that noise makes any of the contrasts significant.
const FALSE_ALARM: f64 = 0.01;
/// The log-likelihood ratio that each side needs however few contrasts there are. It is that of three standard errors.
const MIN_EVIDENCE: f64 = 4.5;
/// The share of an output's gap to all other images that counts as its gap to the most similar ones, at least.
const MIN_GAP: f64 = 0.125;

/// The margins of the images on one side of a contrast.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Side {
    count: usize,
    /// The sum of the means of each image's two margins.
    kept: f64,
    /// The sum of half the differences of each image's two margins, and the sum of their squares.
    lost: f64,
    lost_squares: f64,
}

impl Side {
    /// Collects the margin of each image as it is, and after the transform.
    pub(crate) fn new(margins: impl IntoIterator<Item = (f32, f32)>) -> Self {
        let mut side = Self::default();
        for (plain, transformed) in margins {
            let lost = f64::from(plain - transformed) / 2.0;
            side.count += 1;
            side.kept += f64::from(plain) - lost;
            side.lost += lost;
            side.lost_squares += lost * lost;
        }
        side
    }

    pub(crate) fn kept(self) -> f64 {
        self.kept / self.count as f64
    }

    fn lost(self) -> f64 {
        self.lost / self.count as f64
    }

    /// Returns whether the margins fall by more than noise explains in any of so many `contrasts`, by the
    /// likelihood ratio of Student's t-test. Each of the two sides supplies half of the evidence.
    fn falls(self, contrasts: usize) -> bool {
        if self.count < MIN_IMAGES || self.lost <= 0.0 {
            return false;
        }
        let square = self.lost_squares / self.count as f64;
        let variance = (square - self.lost().powi(2)).max(0.0);
        let evidence = (self.count - 1) as f64 / 2.0 * (square / variance).ln();
        evidence >= MIN_EVIDENCE.max((contrasts as f64 / FALSE_ALARM).ln() / 2.0)
    }
}

/// Returns the share of the gap between two sides that the transform reverses: 0 if it has no significant effect,
/// 0.5 if it leaves nothing of the gap, and 1 if it swaps the sides. `kept` is the gap that it does not affect.
pub(crate) fn reversal([one, other]: [Side; 2], kept: f64, contrasts: usize) -> f64 {
    if !one.falls(contrasts) || !other.falls(contrasts) {
        return 0.0;
    }
    let lost = 2.0 * one.lost().min(other.lost());
    lost / (lost + kept.max(0.0))
}

/// The targets of some images, and a model's held-out outputs for them. Each has `width` values per image.
#[derive(Debug, Clone, Copy)]
pub struct Outputs<'a> {
    pub width: usize,
    /// One-hot classes, labels or numbers. NaN stands for an unknown target.
    pub targets: &'a [f32],
    pub plain: &'a [f32],
    /// The outputs after the transform, and after its inverse. A flip is its own inverse.
    pub transformed: [&'a [f32]; 2],
}

/// An output, with the mean of its known targets, and the images whose target is above that.
struct Column {
    index: usize,
    mean: f32,
    high: Vec<usize>,
}

impl Outputs<'_> {
    /// Returns the largest share of the gap between any two classes that the transform reverses, from 0 to 1.
    pub fn worst_pair(&self) -> f64 {
        let columns = self.columns();
        let contrasts = columns.len() * columns.len().saturating_sub(1) / 2;
        let mut worst = 0.0_f64;
        for one in &columns {
            for other in columns.iter().filter(|other| other.index != one.index) {
                let first = self.side(one, other, self.transformed[0]);
                if first.falls(contrasts) {
                    let second = self.side(other, one, self.transformed[1]);
                    let kept = first.kept() + second.kept();
                    worst = worst.max(reversal([first, second], kept, contrasts));
                }
            }
        }
        worst
    }

    /// Returns the same for the gap between the high and the low values of any one label or target. What a transform
    /// makes of a label need not be a label, so the low side has the images that are most like the high ones.
    pub fn worst_output(&self) -> f64 {
        let columns = self.columns();
        let [forward, backward] = self.transformed;
        let of_column = |column| {
            let orders = [[forward, backward], [backward, forward]];
            orders.map(|order| self.own_reversal(column, order, columns.len()))
        };
        columns.iter().flat_map(of_column).fold(0.0, f64::max)
    }

    fn images(&self) -> std::ops::Range<usize> {
        0..self.targets.len() / self.width.max(1)
    }

    fn target(&self, image: usize, index: usize) -> f32 {
        self.targets[image * self.width + index]
    }

    /// Returns the outputs that have enough images for a contrast.
    fn columns(&self) -> Vec<Column> {
        let column = |index| {
            let targets = self.images().map(|image| self.target(image, index));
            let known = Vec::from_iter(targets.filter(|target| !target.is_nan()));
            let mean = known.iter().sum::<f32>() / known.len() as f32;
            let is_high = |image: &usize| self.target(*image, index) > mean;
            let high = Vec::from_iter(self.images().filter(is_high));
            (high.len() >= MIN_IMAGES).then_some(Column { index, mean, high })
        };
        (0..self.width).filter_map(column).collect()
    }

    fn is_low(&self, image: usize, column: &Column) -> bool {
        self.target(image, column.index) <= column.mean
    }

    /// Returns the margins of the images that are high in `own` and low in `other`.
    fn side(&self, own: &Column, other: &Column, transformed: &[f32]) -> Side {
        let images = own.high.iter().filter(|image| self.is_low(**image, other));
        Side::new(images.map(|image| {
            let row = image * self.width;
            let margin = |outputs: &[f32]| outputs[row + own.index] - outputs[row + other.index];
            (margin(self.plain), margin(transformed))
        }))
    }

    fn own_reversal(
        &self,
        column: &Column,
        [forward, backward]: [&[f32]; 2],
        contrasts: usize,
    ) -> f64 {
        let at = |image: usize| image * self.width + column.index;
        let margins = |image: &usize| (self.plain[at(*image)], forward[at(*image)]);
        let high = Side::new(column.high.iter().map(margins));
        let low = self.images().filter(|image| self.is_low(*image, column));
        let mut low =
            Vec::from_iter(low.map(|image| (-self.plain[at(image)], -backward[at(image)])));
        low.sort_by(|one, other| (one.0 + one.1).total_cmp(&(other.0 + other.1)));
        let all = Side::new(low.iter().copied());
        low.truncate(column.high.len().min(low.len().div_ceil(2)));
        let similar = Side::new(low);
        let kept = (high.kept() + similar.kept()).max(MIN_GAP * (high.kept() + all.kept()));
        reversal([high, similar], kept, contrasts)
    }
}

#[cfg(test)]
mod tests {
    use protocol::SplitMix64;

    use super::*;

    /// Returns the worst pair and the worst output of `classes` classes of `images` images. A class has the output
    /// `signal`, and the transform turns the output of class `c` into the outputs `turned(c)`, at the same strength.
    fn worst(
        [classes, images]: [usize; 2],
        signal: f32,
        turned: impl Fn(usize) -> Vec<(usize, f32)>,
    ) -> [f64; 2] {
        let mut random = SplitMix64::keyed(&[classes as u64]);
        let size = classes * images * classes;
        let mut noise = || Vec::from_iter((0..size).map(|_| random.below(200) as f32 / 1e3 - 0.1));
        let mut targets = vec![0.0; size];
        let mut plain = noise();
        let mut transformed = noise();
        for image in 0..classes * images {
            let class = image % classes;
            targets[image * classes + class] = 1.0;
            plain[image * classes + class] += signal;
            for (other, share) in turned(class) {
                transformed[image * classes + other] += share * signal;
            }
        }
        let outputs = Outputs {
            width: classes,
            targets: &targets,
            plain: &plain,
            transformed: [&transformed; 2],
        };
        [outputs.worst_pair(), outputs.worst_output()]
    }

    #[test]
    fn one_swapped_pair_is_found_among_many_classes() {
        let swap = |class: usize| vec![(if class < 2 { 1 - class } else { class }, 1.0)];
        let [pair, output] = worst([100, 10], 1.0, swap);
        assert!(pair > 0.9 && output > 0.9, "{pair} {output}");
    }

    #[test]
    fn noise_reverses_nothing_among_many_small_classes() {
        for signal in [0.0, 1.0] {
            let [pair, output] = worst([150, 5], signal, |class| vec![(class, 1.0)]);
            assert_eq!([pair, output], [0.0; 2], "{signal}");
        }
    }

    #[test]
    fn a_transform_that_only_weakens_the_outputs_reverses_less_than_half() {
        let [pair, _] = worst([10, 20], 1.0, |class| vec![(class, 0.2)]);
        assert!((0.35..0.45).contains(&pair), "{pair}");
        let of_one = |class| vec![(class, if class == 0 { 0.0 } else { 1.0 })];
        assert_eq!(worst([10, 20], 1.0, of_one)[0], 0.0);
    }

    #[test]
    fn a_target_that_changes_its_sign_is_found_despite_unknown_values() {
        let value = |at: usize| (at as f32 * 0.7).sin();
        let plain = Vec::from_iter((0..400).map(value));
        let mut targets = plain.clone();
        targets[..40].fill(f32::NAN);
        let worst = |negated: Option<usize>| {
            let sign = |at: usize| if Some(at % 8) == negated { -1.0 } else { 1.0 };
            let transformed = Vec::from_iter((0..400).map(|at| sign(at) * value(at)));
            let outputs = Outputs {
                width: 8,
                targets: &targets,
                plain: &plain,
                transformed: [&transformed; 2],
            };
            outputs.worst_output()
        };
        assert_eq!([worst(None), worst(Some(5))], [0.0, 1.0]);
    }
}
