//! Turns the outputs of a ridge regression into logits: by temperature scaling for classes, and by Platt scaling with a
//! common slope for labels. Numbers stay as they are.

use protocol::Objective;
use tch::{Kind, Reduction, Tensor};

/// The bounds of the natural logarithm of the inverse temperature, which multiplies the outputs.
const LOG_SCALES: [f64; 2] = [-1.0, 4.5];
/// The bound of a label's offset, which has to cancel the largest scale.
const MAX_OFFSET: f64 = 128.0;
/// The number of times that a bisection halves its interval.
const BISECTIONS: usize = 14;

pub(super) struct Calibration {
    pub(super) scale: f64,
    offsets: Tensor,
    /// The mean loss of the calibrated outputs.
    pub(super) loss: f64,
}

impl Calibration {
    /// Returns the calibration that gives these out-of-fold `outputs` the lowest loss.
    pub(super) fn fit(objective: Objective, outputs: &Tensor, targets: &Tensor) -> Self {
        let offsets = |scale: f64| match objective {
            Objective::MultiLabel => label_offsets(&(outputs * scale), targets),
            Objective::SingleLabel | Objective::Regression => outputs.get(0).zeros_like(),
        };
        // The loss is convex in the scale, so the sign of its derivative locates the minimum.
        let is_too_large = |scale: f64| {
            let logits = outputs * scale + offsets(scale);
            let probabilities = match objective.has_classes() {
                true => logits.softmax(1, Kind::Float),
                false => logits.sigmoid(),
            };
            let derivative = ((probabilities - targets) * outputs).sum(Kind::Double);
            derivative.double_value(&[]) > 0.0
        };
        let scale = match objective {
            Objective::Regression => 1.0,
            Objective::SingleLabel | Objective::MultiLabel => {
                bisect(LOG_SCALES, |log| is_too_large(log.exp())).exp()
            }
        };
        let offsets = offsets(scale);
        let loss = loss(objective, &(outputs * scale + &offsets), targets);
        Self {
            scale,
            offsets,
            loss,
        }
    }

    pub(super) fn apply(&self, outputs: &Tensor) -> Tensor {
        outputs * self.scale + &self.offsets
    }
}

fn loss(objective: Objective, outputs: &Tensor, targets: &Tensor) -> f64 {
    let mean = Reduction::Mean;
    let loss = match objective {
        Objective::SingleLabel => {
            outputs.cross_entropy_loss::<Tensor>(targets, None, mean, -100, 0.0)
        }
        Objective::MultiLabel => {
            outputs.binary_cross_entropy_with_logits::<Tensor>(targets, None, None, mean)
        }
        Objective::Regression => outputs.mse_loss(targets, mean),
    };
    loss.double_value(&[])
}

/// Returns the number between the bounds from which `is_too_large` holds.
fn bisect([mut low, mut high]: [f64; 2], is_too_large: impl Fn(f64) -> bool) -> f64 {
    for _ in 0..BISECTIONS {
        let middle = low.midpoint(high);
        match is_too_large(middle) {
            true => high = middle,
            false => low = middle,
        }
    }
    low.midpoint(high)
}

/// Returns the offset of each label's `logits` at which its mean probability is its frequency, which minimizes the loss.
/// Additive smoothing keeps the offset of a label without positive samples finite.
fn label_offsets(logits: &Tensor, targets: &Tensor) -> Tensor {
    let count = targets.size()[0] as f64;
    let frequencies = (targets.sum_dim_intlist(0, false, Kind::Float) + 0.5) / (count + 1.0);
    let (mut offsets, mut step) = (frequencies.zeros_like(), MAX_OFFSET);
    for _ in 0..BISECTIONS {
        step /= 2.0;
        let predicted = (logits + &offsets)
            .sigmoid()
            .mean_dim(0, false, Kind::Float);
        offsets += (&frequencies - predicted).sign() * step;
    }
    offsets
}
