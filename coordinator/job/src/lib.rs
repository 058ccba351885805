//! Conducts a job from its command line to its last stage.

mod conduct;
pub mod error;
pub mod exit;
pub mod exit_code;
pub mod export;
pub mod follow_up;
pub mod inference;
mod limits;
pub mod output;
pub mod request;
pub mod resources;
pub mod run;
pub mod stages;
pub mod start;
pub mod stored;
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
