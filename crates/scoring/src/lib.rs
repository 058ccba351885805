//! The named metrics of all objectives, and the evaluation of multi-label and regression models from their outputs.
//! The metrics have the definitions of scikit-learn. The crate performs no I/O and needs no libtorch.

mod bootstrap;
mod column;
mod evaluation;
mod metric;
mod moments;
mod multi_label;
mod regression;

pub use evaluation::{Estimate, Estimates, Evaluation, Mistake, OutputEvaluation, Predictions};
pub use metric::{Metric, Scores};
pub use moments::{moments, positive_weights, standardization};
pub use multi_label::sigmoid;
pub use protocol::{Objective, OutputStats, Targets};

#[cfg(test)]
mod tests;
