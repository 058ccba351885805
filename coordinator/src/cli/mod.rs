//! The command line, and the subcommands other than `train` and `check`.

pub mod args;
pub mod compare;
pub mod error;
pub mod evaluate;
pub mod exit_code;
pub mod export;
pub mod fetch;
pub mod find;
pub mod health;
pub mod log_format;
pub mod predict;
pub mod report;
pub mod runs;
pub mod shell;
pub mod survey;

mod answers;
pub(crate) mod output;

#[cfg(test)]
mod fixture;
