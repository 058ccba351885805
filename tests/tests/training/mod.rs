//! Tests of models, recipes and tasks.

mod auto_recipe;
pub(crate) mod backbones;
mod delivered;
mod determinism;
mod flips;
mod folds;
mod frozen;
mod multilayer;
pub(crate) mod own_models;
mod phases;
mod precise_batch_norm;
mod stages;
mod students;
mod study;
pub(crate) mod sweep;
mod tasks;
mod trials;
mod weights;
