//! Tells the user when `latest` does not stand for the newest run, or when a run's model may not be final.

use std::path::{Path, PathBuf};

use input::text::printable;

use crate::stored::find::{self, FindError, Needs};
use crate::stored::stages_left::note_stages_left;

/// Resolves `name` to the run whose model a command applies, and prints the notes about that choice.
pub fn run_to_apply(name: &Path) -> Result<PathBuf, FindError> {
    let run = find::existing(name, Needs::Weights)?;
    note_skipped_run(name, &run);
    note_stages_left(&run);
    Ok(run)
}

/// Prints a note on stderr if `name` resolved to `run` only because a newer run has no weights.
pub fn note_skipped_run(name: &Path, run: &Path) {
    if !bucket::is_url(name)
        && let Ok(newest) = find::run(name, Needs::Nothing)
        && newest != run
    {
        let (run, newest) = (run.display(), newest.display());
        let note = format!("using {run}, because the newer run {newest} has no weights");
        eprintln!("{}", printable(&note));
    }
}
