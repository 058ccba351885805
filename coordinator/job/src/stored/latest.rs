//! Tells the user when `latest` does not stand for the newest run.

use std::path::Path;

use input::text::printable;

use crate::stored::find::{self, Needs};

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
