//! The validation fraction of `--recipe auto`, whose validation set decides between two finished models.

use std::path::Path;

use dataset::manifest::Part;

use super::RunConfig;

/// The number of validation images with which two models that differ by a few points can usually be told apart.
const ENOUGH_IMAGES: f64 = 100.0;
/// The largest fraction. Beyond it, fine-tuning loses more with the training images than the comparison gains.
const MAX_FRACTION: f64 = 0.2;
/// The number of files from which the data set is not listed, because its usual fraction is enough.
const MANY_FILES: usize = 10_000;

/// Returns a larger validation fraction than that of `draft` if the data set is small. Returns `None` if its images
/// cannot be listed here.
pub(super) fn enlarged(draft: &RunConfig, root: &Path) -> Option<f64> {
    let mut source = draft.source()?;
    source.data = root.join(source.data);
    if source.limit_per_class.is_none() && source.has(MANY_FILES) {
        return None;
    }
    let files = source.read().ok()?.files;
    let divided = files
        .iter()
        .filter(|file| matches!(file.part, Part::Any | Part::Train));
    let percent = (100.0 * ENOUGH_IMAGES / divided.count() as f64).round();
    let fraction = (percent / 100.0).min(MAX_FRACTION);
    (fraction > draft.validation_fraction).then_some(fraction)
}
