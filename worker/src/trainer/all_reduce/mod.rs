//! The collectives of a step. [`reduction`] sums the gradients over the ranks of a process [`group`], [`statistics`] does
//! the same for synchronized BatchNorm, and [`timing`] measures what the all-reduce costs.

pub(super) mod group;
pub(super) mod reduction;
pub(super) mod statistics;
pub(super) mod timing;
