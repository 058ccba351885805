//! Assembles a job from its components and maps its outcome to an exit code. This is the only module that may
//! import every other.

mod amend;
mod assemble;
mod changed_data;
mod continuation;
pub mod corrections;
pub mod ending;
pub mod exit;
pub mod exit_code;
pub mod exporter;
mod fallback;
pub mod find;
mod foreign_rank;
mod job;
pub mod latency;
pub mod lineage;
mod load;
mod measurements;
mod model_source;
mod open;
pub mod remote;
pub mod request;
pub mod reserved;
pub mod run;
mod servers;
pub mod spec;
mod study;
pub mod weight_check;
mod weights;
