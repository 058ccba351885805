//! Lets training in fp16 continue after a forward pass that overflows, as it does with PyTorch's `GradScaler`.

use tch::Tensor;

/// The number of consecutive non-finite losses that do not stop a run.
const TOLERATED: u32 = 2;

#[derive(Debug, Default)]
pub(crate) struct Overflows {
    last_finite_loss: Option<f64>,
    /// The number of non-finite losses since then.
    consecutive: u32,
    /// The last finite value of each of BatchNorm's running statistics, flattened. A GPU reports a loss only after the
    /// next step has begun, so the statistics before that step would not do.
    statistics: Option<Tensor>,
}

impl Overflows {
    /// Returns the last finite loss in place of an isolated one that is not finite.
    pub(crate) fn counted(&mut self, loss: f64) -> f64 {
        if loss.is_finite() {
            (self.last_finite_loss, self.consecutive) = (Some(loss), 0);
            return loss;
        }
        self.consecutive += 1;
        let substitute = self
            .last_finite_loss
            .filter(|_| self.consecutive <= TOLERATED);
        substitute.unwrap_or(loss)
    }

    pub(crate) fn remember(&mut self, statistics: Tensor) {
        self.statistics = Some(self.repaired(statistics));
    }

    /// Replaces the statistics that are not finite by their last finite values, without waiting for a GPU.
    pub(crate) fn repaired(&self, statistics: Tensor) -> Tensor {
        match &self.statistics {
            // Unfreezing a stage adds statistics.
            Some(earlier) if earlier.size() == statistics.size() => {
                statistics.where_self(&statistics.isfinite(), earlier)
            }
            _ => statistics,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_isolated_overflows_after_a_finite_loss_are_tolerated() {
        let (mut overflows, bad) = (Overflows::default(), f64::INFINITY);
        let losses = [bad, 2.0, bad, 1.0, bad, f64::NAN, bad];
        let counted = losses.map(|loss| overflows.counted(loss));
        assert_eq!(counted, [bad, 2.0, 2.0, 1.0, 1.0, 1.0, bad]);
    }

    #[test]
    fn statistics_are_repaired_after_the_next_step_has_begun() {
        let mut overflows = Overflows::default();
        overflows.remember(Tensor::from_slice(&[1.0, 2.0]));
        overflows.remember(Tensor::from_slice(&[f64::NAN, 3.0]));
        let repaired = overflows.repaired(Tensor::from_slice(&[f64::NAN, 4.0]));
        assert_eq!(repaired, Tensor::from_slice(&[1.0, 4.0]));
    }
}
