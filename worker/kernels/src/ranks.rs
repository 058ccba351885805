//! The all-reduce that `SyncBatchNorm` uses for its batch statistics.

use std::sync::Arc;

use tch::Tensor;

use crate::error::Error;

/// An all-reduce (sum) for `SyncBatchNorm`. Every rank calls it equally often, with tensors of the same
/// shape: once per BatchNorm layer in the forward pass, and in reverse order in the backward pass.
pub trait SumOverRanks: Send + Sync {
    /// Replaces the float64 `values` with their sums over all ranks, which are identical on every rank.
    ///
    /// # Errors
    /// Returns the message of a failed collective, with which the forward or backward pass then fails.
    fn sum(&self, values: &mut Tensor) -> Result<(), String>;
}

/// The process group of a `SyncBatchNorm` layer, and whether this rank contributes samples.
#[derive(Clone)]
pub struct Ranks {
    sum: Arc<dyn SumOverRanks>,
    pub(crate) counts: bool,
}

impl Ranks {
    /// Wraps the all-reduce `sum`. `counts` is false if this rank has only a dummy sample, which it runs to
    /// take part in the collectives. Its gradients must then be zero.
    #[must_use]
    pub fn new(sum: Arc<dyn SumOverRanks>, counts: bool) -> Self {
        Self { sum, counts }
    }

    pub(crate) fn sum(&self, values: &mut Tensor) -> Result<(), Error> {
        let operation = "SyncBatchNorm";
        (self.sum.sum(values)).map_err(|message| Error::Failed { operation, message })
    }

    pub(crate) fn sum_slice(&self, values: &mut [f64]) -> Result<(), Error> {
        let mut tensor = Tensor::from_slice(values);
        self.sum(&mut tensor)?;
        tensor.copy_data(values, values.len());
        Ok(())
    }
}

impl std::fmt::Debug for Ranks {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let counts = self.counts;
        f.debug_struct("Ranks").field("counts", &counts).finish()
    }
}
