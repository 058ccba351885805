//! The command line of `coordinator`, and every subcommand except training, which the crate in `server/` performs.

mod answers;
pub mod args;
mod backbone;
pub mod cache;
pub mod check;
pub mod compare;
pub mod doctor;
pub mod download;
pub mod embed;
pub mod ensemble;
mod error;
pub mod evaluate;
pub mod export;
pub mod follow_up;
mod foreign_flags;
pub mod given;
pub mod health;
mod latest;
pub mod log_format;
mod output;
mod paths;
pub mod predict;
pub mod report;
pub mod review;
mod run_change;
mod run_data;
pub mod runs;
pub mod shell;
pub mod small;
pub mod start_worker;
pub mod survey;
pub mod transfer;

#[cfg(test)]
#[path = "../tests/fixture/run_directory.rs"]
mod fixture;
