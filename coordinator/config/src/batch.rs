//! The default batch size, which is reduced for a small training set so that an epoch has enough steps.

use std::path::Path;

use coordinator_core::words::count;
use dataset::manifest::Part;

use super::RunConfig;

/// The default batch size of the `notebook` recipe.
pub(super) const DEFAULT: usize = 128;
/// The smallest default batch size. Below it, each rank has too few samples for BatchNorm.
const SMALLEST: usize = 32;
/// The target number of steps per epoch. With fewer, BatchNorm's running statistics lag behind the weights.
const TARGET_STEPS: usize = 40;

/// The number of images above which the training set is assumed to be large enough for [`DEFAULT`]. Counting
/// further would delay the start.
const ENOUGH_IMAGES: usize = 10 * TARGET_STEPS * DEFAULT;

fn fitting(images: usize) -> usize {
    let halves = std::iter::successors(Some(DEFAULT), |batch| Some(batch / 2));
    let enough = |batch: &usize| *batch == SMALLEST || images >= TARGET_STEPS * batch;
    halves
        .take_while(|batch| *batch >= SMALLEST)
        .find(enough)
        .unwrap_or(SMALLEST)
}

/// Returns a smaller default batch size if the training set needs one, and adds a note. Returns `None` if the
/// images cannot be listed here: remote workers may have them, and otherwise the run reports the error later.
pub(super) fn choose(draft: &RunConfig, root: &Path, notes: &mut Vec<String>) -> Option<usize> {
    let mut source = draft.source()?;
    source.data = root.join(source.data);
    if source.limit_per_class.is_none() && source.has(ENOUGH_IMAGES) {
        return None;
    }
    let manifest = source.read().ok()?;
    let of = |part| {
        manifest
            .files
            .iter()
            .filter(|file| file.part == part)
            .count()
    };
    let drawn = |part, share| if of(part) == 0 { share } else { 0.0 };
    let drawn =
        drawn(Part::Validation, draft.validation_fraction) + drawn(Part::Test, draft.test_fraction);
    let images = (of(Part::Any) + of(Part::Train)) as f64 * (1.0 - drawn);
    let images = images.round() as usize;
    let batch = fitting(images).max(draft.workers).max(draft.max_workers);
    if batch >= DEFAULT {
        return None;
    }
    notes.push(format!(
        "batch: {batch} images, so that an epoch has {} (--batch-size chooses another)",
        count(images.div_ceil(batch), "step")
    ));
    Some(batch)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_training_sets_have_smaller_batches_and_caltech101_the_usual_one() {
        let batches = [6941, 5120, 5119, 2560, 2559, 320, 1].map(fitting);
        assert_eq!(batches, [128, 128, 64, 64, 32, 32, 32]);
    }

    #[test]
    fn the_batch_fits_the_images_unless_something_says_another() {
        let root = tempfile::tempdir().unwrap();
        for file in 0..40 {
            let class = root.path().join(["ant", "bee"][file % 2]);
            std::fs::create_dir_all(&class).unwrap();
            std::fs::write(class.join(format!("{file}.jpg")), "").unwrap();
        }
        let data = root.path().display();
        for (settings, batch, said) in [
            ("", 32, true),
            ("workers = 40", 40, true),
            ("recipe = 'notebook'", 128, false),
            ("global-batch = 7", 7, false),
        ] {
            let loaded = RunConfig::with(&format!("data = '{data}'\n{settings}")).unwrap();
            assert_eq!(loaded.config.global_batch, batch, "{settings}");
            let line = format!("batch: {batch} images, so that an epoch has 1 step ");
            assert_eq!(
                loaded.notes.iter().any(|note| note.starts_with(&line)),
                said
            );
        }
    }
}
