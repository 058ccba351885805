//! Conducts a job from its command line to its last stage.
//!
//! `plan` resolves the stages, `conduct` is the loop that runs them, and `stages` has their work. `request` loads the
//! settings of a run, `run` opens and ends it, and `resources` is what lasts through all stages. `inference`, `export`
//! and `stored` also serve the subcommands.

mod conduct;
pub mod error;
pub mod exit;
pub mod exit_code;
pub mod export;
pub mod gate;
pub mod inference;
mod limits;

pub mod mlflow;
pub use conduct::run;
pub mod output;
pub mod plan;
pub mod request;
pub mod resources;
pub mod run;
pub mod stages;
pub mod stored;
pub mod thresholds;
pub mod weights;

#[cfg(test)]
#[path = "../../tests/fixture/run_directory.rs"]
mod fixture;

/// Asserts that `text` contains each of `parts`.
#[cfg(test)]
#[track_caller]
fn assert_contains(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "{part} is missing in {text}");
    }
}
