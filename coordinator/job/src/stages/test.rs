//! Scores the model with which a run predicts on the test set.

use std::path::Path;

use crate::exit::Failure;
use crate::inference::workers::WorkerArgs;
use crate::output::Output;

/// Returns the result, or `None` if there is nothing to score beyond the run's own test of its best weights.
pub fn run(
    _location: &Path,
    _workers: &WorkerArgs,
    _output: &Output,
) -> Result<Option<String>, Failure> {
    Ok(None)
}
