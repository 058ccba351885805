//! The interface between the evaluation and an objective, which scores each output by itself.

use protocol::OutputStats;

/// One output of the model for an image whose target is known.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Cell {
    pub(crate) row: u32,
    pub(crate) truth: f32,
    /// The logit or the predicted number.
    pub(crate) output: f32,
}

/// Scores a column: the cells of one output, in descending order of the output.
pub(crate) trait Scorer {
    fn loss(&self, cell: Cell, stats: &OutputStats) -> f64;

    /// Applies the activation function: a sigmoid for a label, and the identity for regression.
    fn activate(&self, output: f32) -> f64;

    /// Returns the constant output of the baseline.
    fn baseline(&self, stats: &OutputStats) -> f32;

    fn is_mistake(&self, cell: Cell, stats: &OutputStats) -> bool;

    /// Tunes the decision threshold or the prediction interval in `stats` on validation data.
    fn calibrate(&self, column: &[Cell], stats: &mut OutputStats);

    /// Returns the objective's metrics in their order, with NaN for those that are undefined. `counts` says how often
    /// each row occurs.
    fn metrics(&self, column: &[Cell], stats: &OutputStats, counts: &[u8]) -> Vec<f64>;
}
