//! Fits linear models to features. The solvers know neither images nor networks, and take the all-reduce as a function.

pub(crate) mod fixed_penalty;
pub(crate) mod folds;
mod lbfgs;
pub(crate) mod logistic;
pub(crate) mod multilayer;
