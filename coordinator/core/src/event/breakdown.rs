//! The details of an evaluation, whose form depends on the objective.

use scoring::Evaluation;

use super::Confusion;

/// An evaluation by class, or by label or numeric target.
#[derive(Debug, Clone, PartialEq)]
pub enum Breakdown {
    Classes(Confusion),
    Outputs(Evaluation),
}

impl Breakdown {
    pub fn samples(&self) -> u64 {
        match self {
            Self::Classes(confusion) => confusion.samples(),
            Self::Outputs(evaluation) => evaluation.samples,
        }
    }

    /// Returns the wrongly predicted samples with the highest loss, the worst first.
    pub fn worst_samples(&self) -> Vec<u32> {
        match self {
            Self::Classes(classes) => classes.mistakes().iter().map(|of| of.sample).collect(),
            Self::Outputs(outputs) => outputs.mistakes.iter().map(|of| of.sample).collect(),
        }
    }

    pub fn confusion(&self) -> Option<&Confusion> {
        match self {
            Self::Classes(confusion) => Some(confusion),
            Self::Outputs(_) => None,
        }
    }

    pub fn evaluation(&self) -> Option<&Evaluation> {
        match self {
            Self::Classes(_) => None,
            Self::Outputs(evaluation) => Some(evaluation),
        }
    }
}
