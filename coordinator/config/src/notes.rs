//! Tells the routine notes about automatic settings from those that may call for action.

pub(super) const FEATURE_CACHE: &str = "feature cache: ";
pub(super) const LEARNING_RATES: &str = "learning rates: ";
pub(super) const WORKERS: &str = "workers: ";
/// The end of the note that names the default weights.
pub(super) const FOUND: &str = " (found)";

/// Returns whether one of the [`notes`](super::Loaded::notes) is routine, so that a run prints it only with `--verbose`.
pub fn is_detail(note: &str) -> bool {
    note.starts_with(FEATURE_CACHE) || note.starts_with(LEARNING_RATES) || note.ends_with(FOUND)
}

/// Returns whether one of the [`notes`](super::Loaded::notes) explains the number of workers.
pub fn is_of_workers(note: &str) -> bool {
    note.starts_with(WORKERS)
}
