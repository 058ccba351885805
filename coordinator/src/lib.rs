//! The command line of `coordinator` and its subcommands. The crate in `job/` conducts the training.

pub mod args;
pub mod commands;
mod foreign_flags;
mod help;
pub mod log_format;
pub mod outputs;
mod paths;
mod repeats;
mod rows;
mod run_json;
mod run_table;
pub mod start_worker;
pub mod survey;

#[cfg(test)]
#[path = "../tests/fixture/run_directory.rs"]
mod fixture;
