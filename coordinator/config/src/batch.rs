//! The default batch size. It depends on the size of the data set, and for the default recipe also on the local GPUs.

use coordinator_core::scaling::BATCH_PER_GPU;
use coordinator_core::search::{MAX_BATCH, MIN_IMAGES_PER_SAMPLE};
use coordinator_core::words::count;
use settings::layout::Objective;
use settings::training::BatchNorm;

use super::facts::Images;
use super::run_config::DEFAULT_BATCH;
use super::{Preset, RunConfig};

/// The default batch size of the other recipes. Below it, each rank has too few samples for BatchNorm.
pub(super) const SMALLEST: usize = 32;
/// The batch size of `--recipe auto` for a model without BatchNorm on a small regression data set.
const SMALL_REGRESSION: usize = 16;
/// The target number of steps per epoch. With fewer, BatchNorm's running statistics lag behind the weights.
const TARGET_STEPS: usize = 40;

/// The number of images above which the training set is assumed to be large enough for [`DEFAULT_BATCH`]. Counting
/// further would delay the start.
const ENOUGH_IMAGES: usize = 10 * TARGET_STEPS * DEFAULT_BATCH;

/// The most pixels to which the default batch of a ResNet grows. A batch with more may need micro-batches of single images.
pub(super) const MOST_PIXELS: usize = 128 * 224 * 224;

/// The default batch sizes above [`SMALLEST`].
const LARGER: [usize; 2] = [64, DEFAULT_BATCH];
/// The number of images that a data set needs per sample of a larger batch. With the default split, an epoch
/// then keeps 400 steps.
const IMAGES_PER_SAMPLE: usize = 500;

/// Returns the most workers that a run may have. Each should get a sample, but a default batch size does not
/// grow to ensure that, so every size that can be a default admits at least [`DEFAULT_BATCH`] workers.
pub(super) fn most_workers(batch: usize, recipe: Preset) -> usize {
    if batch < SMALLEST && (batch, recipe) != (SMALL_REGRESSION, Preset::Auto) {
        batch
    } else {
        batch.max(DEFAULT_BATCH)
    }
}

/// Adapts the batch size of a recipe to the size of the data set. A batch that keeps more of the `gpus` busy needs fewer
/// images. Returns the factor for the recipe's learning rates.
pub(super) fn adapt(
    config: &mut RunConfig,
    images: &Images,
    gpus: usize,
    notes: &mut Vec<String>,
) -> f64 {
    let (training, is_auto) = (&config.training, config.recipe == Preset::Auto);
    let pixels = config.preprocessing.image_size.area();
    let fits = |batch: &usize| !training.model.is_resnet() || batch * pixels <= MOST_PIXELS;
    let is_for_gpus = |batch: usize| batch <= gpus * BATCH_PER_GPU;
    let needed_images = |batch| match is_for_gpus(batch) {
        true => batch * MIN_IMAGES_PER_SAMPLE,
        false => batch * IMAGES_PER_SAMPLE,
    };
    // A single worker may need gradient accumulation for the largest size, which `sync` rules out.
    let grows_further = (is_auto || is_for_gpus(MAX_BATCH))
        && training.batch_norm != BatchNorm::Sync
        && fits(&DEFAULT_BATCH);
    let larger = LARGER
        .into_iter()
        .filter(fits)
        .chain(grows_further.then_some(MAX_BATCH));
    if let Some(batch) = larger
        .take_while(|batch| images.are_at_least(needed_images(*batch)))
        .last()
    {
        let purpose = is_for_gpus(batch).then(|| format!(" for {} GPUs", batch / BATCH_PER_GPU));
        notes.push(format!(
            "batch: {batch} images{}, as the data set has at least {} (--batch-size chooses another)",
            purpose.unwrap_or_default(),
            needed_images(batch)
        ));
        config.global_batch = batch;
        return lr_factor(batch);
    }
    // Pretrained features hardly encode counts and sizes, so the backbone needs more updates than it does for classes.
    let is_regression = config.layout.objective() == Objective::Regression;
    if is_auto
        && is_regression
        && !training.model.has_batch_norm()
        && images.are_fewer_than(TARGET_STEPS * SMALLEST)
    {
        config.global_batch = SMALL_REGRESSION;
    }
    1.0
}

/// Returns a note if ghost BatchNorm gives some workers far more of a batch than others. The server warns about workers
/// that get nothing.
pub(super) fn uneven_groups(config: &RunConfig) -> Option<String> {
    let (grouping, workers) = (config.grouping(), config.workers);
    let groups = grouping.count(config.global_batch);
    let is_uneven = (1..4).contains(&(groups / workers)) && !groups.is_multiple_of(workers);
    (grouping.size() > 1 && is_uneven).then(|| {
        let (least, most) = (groups / workers * grouping.size(), config.slice());
        format!(
            "batch: workers get {least} to {most} images, because ghost BatchNorm's groups stay whole \
             (a --batch-size that is a multiple of {} is divided evenly)",
            grouping.size().saturating_mul(workers)
        )
    })
}

/// Returns the factor for the default learning rates after the batch has grown. It is the square root of the
/// growth, as usual for Adam, rounded to one decimal.
fn lr_factor(batch: usize) -> f64 {
    (10.0 * (batch as f64 / SMALLEST as f64).sqrt()).round() / 10.0
}

fn fitting(images: usize) -> usize {
    let fits = |batch: &usize| images >= TARGET_STEPS * batch;
    LARGER.into_iter().rfind(fits).unwrap_or(SMALLEST)
}

/// Lowers the batch size of a run from random weights if its training set is small, and adds a note.
pub(super) fn fit(config: &mut RunConfig, images: &Images, notes: &mut Vec<String>) {
    let Some(images) = images.training(config, ENOUGH_IMAGES) else {
        return;
    };
    config.global_batch = fitting(images);
    if config.global_batch < DEFAULT_BATCH {
        notes.push(format!(
            "batch: {} images, so that an epoch has {} (--batch-size chooses another)",
            config.global_batch,
            count(images.div_ceil(config.global_batch), "step")
        ));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{assert_repeats, config};

    /// Loads `settings` for pretrained weights and a list of `images` images.
    fn with_list(images: usize, settings: &str) -> RunConfig {
        let root = tempfile::tempdir().unwrap();
        let list = root.path().join("images.csv");
        std::fs::write(&list, "a.jpg,ant\n".repeat(images)).unwrap();
        let config = config(&format!(
            "data = {list:?}\npretrained = 'a.pth'\n{settings}"
        ));
        assert_repeats(&config);
        config
    }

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
            ("workers = 40", 32, true),
            ("recipe = 'notebook'", 128, false),
            ("global-batch = 7", 7, false),
        ] {
            let loaded = RunConfig::with(&format!("data = '{data}'\n{settings}")).unwrap();
            assert_eq!(loaded.config.global_batch, batch, "{settings}");
            let line = format!("batch: {batch} images, so that an epoch has 1 step ");
            let noted = loaded.notes.iter().any(|note| note.starts_with(&line));
            assert_eq!(noted, said);
        }
    }

    #[test]
    fn recipe_auto_gives_eight_workers_32_images_each_of_a_large_data_set() {
        for (images, settings, batch, slice) in [
            (127_000, "recipe = 'auto'\nworkers = 8", 128, 16),
            (129_000, "recipe = 'auto'\nworkers = 8", 256, 32),
            (129_000, "recipe = 'auto'", 256, 256),
            (129_000, "recipe = 'auto'\nbatch-norm = 'sync'", 128, 128),
            (129_000, "workers = 8", 128, 16),
        ] {
            let config = with_list(images, &format!("model = 'resnet18'\n{settings}"));
            let found = (config.global_batch, config.slice());
            assert_eq!(found, (batch, slice), "{images} {settings}");
        }
    }

    #[test]
    fn recipe_auto_halves_the_batch_of_a_small_regression_without_batch_norm() {
        let root = tempfile::tempdir().unwrap();
        let list = root.path().join("images.csv");
        for (images, task, model, further, batch) in [
            (1_200, "regression", "convnext_tiny", "", 16),
            (1_200, "regression", "convnext_tiny", "workers = 64", 16),
            (1_200, "regression", "convnext_tiny", "global-batch = 8", 8),
            (1_300, "regression", "convnext_tiny", "", 32),
            (1_200, "regression", "resnet18", "", 32),
            (1_200, "single-label", "convnext_tiny", "", 32),
        ] {
            std::fs::write(&list, "a.jpg,1\n".repeat(images)).unwrap();
            let text = format!(
                "data = {list:?}\nrecipe = 'auto'\npretrained = 'a.pth'\ntask = '{task}'\nmodel = '{model}'\n{further}"
            );
            assert_eq!(config(&text).global_batch, batch, "{images} {text}");
        }
    }

    #[test]
    fn the_default_batch_grows_with_the_data_set_and_not_with_workers_on_cpus() {
        for (images, settings, batch, lr) in [
            (31_000, "workers = 64", 32, 5e-4),
            (33_000, "", 64, 7e-4),
            (65_000, "", 128, 1e-3),
            (65_000, "workers = 64", 128, 1e-3),
            (65_000, "image-size = 256", 64, 7e-4),
            (65_000, "model = 'convnext_tiny'", 128, 3e-4),
            (65_000, "global-batch = 48", 48, 5e-4),
            (65_000, "recipe = 'transfer'", 32, 1.5e-4),
        ] {
            let config = with_list(images, settings);
            assert_eq!(config.global_batch, batch, "{images} {settings}");
            let of_head = config.layer_lr.values().last().unwrap();
            assert!(
                (of_head - lr).abs() < 1e-12,
                "{images} {settings}: {of_head}"
            );
        }
    }
}
