//! Tests of how workers are started and admitted, and what a run reports to its operators.

pub(crate) mod admission;
mod launcher;
mod links;
mod log_format;
mod manual_workers;
mod orchestration;
mod packaged;
mod random_jobs;
pub(crate) mod separate_hosts;
mod slow_network;
mod traces;
mod unequal;
