//! One module for each subcommand, named after it. No command imports another.

pub mod cache;
pub mod check;
pub mod compare;
pub mod completions;
pub mod doctor;
pub mod download;
pub mod embed;
pub mod ensemble;
pub mod evaluate;
pub mod export;
pub mod fetch;
pub mod health;
pub mod man;
pub mod predict;
pub mod report;
pub mod review;
pub mod runs;
pub mod settings;

pub mod train;
pub mod upload;
