//! Estimates the memory and disk space that a run needs, without running the model, and reports how much is
//! free.

use std::path::Path;

use coordinator_config::{DEFAULT_RUNS, RunConfig};
use coordinator_core::search::ImageSize;
use coordinator_job::exit::Failure;
use dataset::machine_cache;
use dataset::memory::available_memory;
use rundir::Checkpoints;
use rundir::space::{Footprint, free_at};
use serde::Serialize;
use settings::training::Head;

use super::data::Found;

/// The required and the free memory and disk space. Sizes are in bytes, and `None` means unknown.
#[derive(Debug, Serialize)]
pub(super) struct Resources {
    pub(super) images: Option<u64>,
    /// The sizes in pixels at which each decoded image is cached.
    pub(super) images_at: Vec<ImageSize>,
    pub(super) images_in: String,
    /// The size limit of the local workers' image cache.
    pub(super) images_limit: Option<u64>,
    /// The memory in which each worker fits a multilayer head, if the job has one.
    pub(super) head_fit: Option<u64>,
    pub(super) shared_memory_free: u64,
    pub(super) memory_free: Option<u64>,
    pub(super) checkpoint: Option<u64>,
    pub(super) kept: u64,
    pub(super) best_weights: Option<u64>,
    pub(super) disk: Option<u64>,
    pub(super) disk_free: Option<u64>,
    pub(super) folder: String,
}

pub(super) fn of(config: &RunConfig, found: Option<&Found>) -> Result<Resources, Failure> {
    let folder = if config.run_dir_asked {
        config.run_dir.as_path()
    } else {
        Path::new(DEFAULT_RUNS)
    };
    let images = found.map(|found| found.files as u64 * config.copy_bytes().iter().sum::<u64>());
    let footprint = Footprint::new(&config.training, config.preprocessing.input_shape());
    let needs = found.map(|found| footprint.needs(found.classes.len()));
    if let Some(found) = found {
        let checkpoints = Checkpoints::open(&config.run_dir);
        footprint.check(&config.run_dir, &checkpoints, found.classes.len())?;
    }
    let images_in = if config.no_spawn {
        "each worker"
    } else {
        "memory"
    };
    Ok(Resources {
        images,
        images_at: config.copies().collect(),
        images_in: images_in.to_owned(),
        images_limit: (!config.no_spawn).then(|| machine_cache::size_limit(config.cache_size)),
        head_fit: found.and_then(|found| head_fit(config, found)),
        shared_memory_free: free_at(Path::new("/dev/shm")).unwrap_or(0),
        memory_free: available_memory(),
        checkpoint: needs.map(|needs| needs.checkpoint),
        kept: needs.map_or(0, |needs| needs.kept),
        best_weights: needs.map(|needs| needs.best),
        disk: needs.map(|needs| needs.peak()),
        disk_free: free_at(folder),
        folder: folder.display().to_string(),
    })
}

/// Returns the memory of the largest multilayer head that the job may fit.
fn head_fit(config: &RunConfig, found: &Found) -> Option<u64> {
    let candidates = config.selection.iter().flat_map(|open| &open.candidates);
    let constraints = config.selection.as_ref().and_then(|open| open.constraints);
    let images = found.sets.train.len() + found.sets.validation.len();
    let is_tried =
        constraints.is_some_and(|open| open.multilayer.is_tried_on(images, found.outputs()));
    let bytes = |config: &RunConfig| {
        let (mut training, split) = (config.training.clone(), &found.sets);
        if is_tried {
            training.head = Head::Multilayer;
        }
        let refitted = usize::from(training.refit) * split.validation.len();
        let architecture = training.architecture(config.preprocessing.input_shape());
        (training.head == Head::Multilayer).then(|| {
            architecture.multilayer_fit_bytes(split.train.len(), refitted, found.classes.len())
        })
    };
    candidates.chain([config]).filter_map(bytes).max()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::check::data::tests::{config, folder, found};

    #[test]
    fn images_and_checkpoints_are_counted_in_bytes() {
        let root = folder(6, 4);
        let found = found(root.path(), "").unwrap();
        let room = of(&config(root.path(), "image-size = 64"), Some(&found)).unwrap();
        assert_eq!(room.images, Some(10 * 64 * 64 * 3));
        let crops = config(root.path(), "image-size = 224\naugment = 'standard'");
        let crops = of(&crops, Some(&found)).unwrap();
        assert_eq!(crops.images, Some(10 * 3 * (224 * 224 + 256 * 256)));
        assert_eq!(crops.images_at, [224, 256].map(ImageSize::square));
        // With two classes, the weights are 11,186,112 + 2 * 513 values of four bytes each.
        let best = (11_186_112 + 2 * 513) * 4;
        assert_eq!(room.best_weights, Some(best));
        assert_eq!(room.checkpoint, Some(3 * best));
        assert_eq!((room.kept, room.disk), (2, Some(11 * best)));
        assert!(room.disk_free.is_some_and(|free| free > 0));
        assert_eq!(room.head_fit, None);
        for recipe in ["probe", "auto"] {
            let flags = format!("data = 'photos'\nhead = 'multilayer'\nrecipe = '{recipe}'");
            let sources = coordinator_config::Sources {
                flags: toml::from_str(&flags).unwrap(),
                root: root.path().to_owned(),
                shared_weights: Some(root.path().join("weights")),
                ..Default::default()
            };
            let multilayer = RunConfig::load(&sources).unwrap().config;
            assert!(
                of(&multilayer, Some(&found)).unwrap().head_fit > Some(0),
                "{recipe}"
            );
        }
        let unknown = of(&config(root.path(), "no-spawn = true"), None).unwrap();
        assert_eq!((unknown.images, unknown.disk), (None, None));
        assert_eq!(unknown.images_in, "each worker");
    }
}
