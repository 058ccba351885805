//! Evaluates models of every objective: their metrics, confidence intervals and baselines, and the reasons to doubt
//! them. The result is always an [`Evaluation`]. The metrics have the definitions of scikit-learn. The crate performs
//! no I/O and needs no libtorch.

mod accuracy;
mod balanced;
mod bootstrap;
mod classes;
mod column;
mod confusion;
mod decision;
pub mod difference;
mod doubts;
pub mod ensemble;
mod evaluation;
mod evaluator;
mod groups;
mod metric;
mod moments;
mod multi_label;
mod outputs;
pub mod paired;
mod predictions;
mod ranking;
mod recall;
mod regression;
mod sample;
mod selection;
mod truth;

pub use accuracy::{Accuracy, Balance};
pub use classes::Classified;
pub use confusion::{ClassCounts, Confusion, Evaluated, MISTAKES};
pub use decision::{DecisionRule, Threshold};
pub use doubts::{Doubt, FEW_PER_LABEL};
pub use evaluation::{
    Estimate, Estimates, Evaluation, Mistake, OperatingPoint, OutputEvaluation, PendingIntervals,
};
pub use evaluator::{Breakdown, ChunkResult, Evaluator, MAX_STORED_CELLS};
pub use groups::ImageGroups;
pub use metric::{Metric, Scores};
pub use moments::{moments, positive_weights, standardization};
pub use multi_label::sigmoid;
pub use outputs::{Calibrated, ValidationOutputs};
pub use predictions::Predictions;
pub use protocol::{Objective, OutputStats, Targets};
pub use ranking::ClassRanking;
pub use recall::MinRecall;
pub use sample::stratified_sample;
pub use selection::Ranking;
pub use truth::Truth;

#[cfg(test)]
mod tests;
