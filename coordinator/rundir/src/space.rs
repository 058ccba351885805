//! Checks before training that the run directory's file system has room for the checkpoints and best weights.

use std::path::Path;

use models::Role;
use rustix::fs::statvfs;
use settings::training::{Optimizer, Training};

use super::checkpoints::KEEP;
use super::{BEST_WEIGHTS, Checkpoints, StoreError};

/// The size of a tensor element (`f32`) in bytes.
const ELEMENT_BYTES: u64 = 4;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DiskUsage {
    pub checkpoint: u64,
    pub kept: u64,
    pub best: u64,
}

impl DiskUsage {
    /// Returns the peak disk usage in bytes: the retained checkpoints and the best weights, and the successor of
    /// each, which may arrive while the other is committed.
    pub fn peak(self) -> u64 {
        self.checkpoint * (self.kept + 1) + 2 * self.best
    }
}

/// A model's number of tensor elements, and how many copies of them a checkpoint holds (weights, optimizer
/// state, EMA).
#[derive(Debug, Clone, Copy)]
pub struct Footprint {
    backbone: u64,
    /// The number of parameters of the head per class.
    head_per_class: u64,
    copies: u64,
}

impl Footprint {
    pub fn new(training: &Training, input: impl Into<models::InputShape>) -> Self {
        let architecture = training.architecture(input.into());
        let tensors = architecture.backbone_tensors().into_iter();
        let tensors = tensors.filter(|tensor| tensor.role != Role::BatchCounter);
        let backbone: usize = tensors.map(|tensor| tensor.numel()).sum();
        let moments = match training.optimizer {
            Optimizer::Adam | Optimizer::Adamw => 2,
            Optimizer::Sgd => 1,
        };
        Self {
            backbone: backbone as u64,
            head_per_class: architecture.classifier_inputs() as u64 + 1,
            copies: 1 + moments + u64::from(training.ema > 0.0),
        }
    }

    pub fn needs(self, classes: usize) -> DiskUsage {
        let best = (self.backbone + self.head_per_class * classes as u64) * ELEMENT_BYTES;
        DiskUsage {
            checkpoint: best * self.copies,
            kept: KEEP as u64,
            best,
        }
    }

    pub fn check(
        self,
        run_dir: &Path,
        checkpoints: &Checkpoints,
        classes: usize,
    ) -> Result<(), StoreError> {
        let Some(free) = free_at(run_dir) else {
            return Ok(());
        };
        let best = std::fs::metadata(run_dir.join(BEST_WEIGHTS)).map_or(0, |file| file.len());
        let needed = self
            .needs(classes)
            .peak()
            .saturating_sub(best + checkpoints.bytes());
        if free >= needed {
            return Ok(());
        }
        Err(StoreError::NoSpace {
            path: run_dir.to_owned(),
            free: free >> 20,
            needed: needed.div_ceil(1 << 20),
        })
    }
}

/// Returns the free bytes on the file system of `path`, which need not exist yet, or `None` if they are
/// unknown.
pub fn free_at(path: &Path) -> Option<u64> {
    let found = statvfs(existing(path)).ok()?;
    free(found.f_frsize, found.f_blocks, found.f_bavail)
}

/// Returns `path` if it exists, or else its nearest existing ancestor.
pub(super) fn existing(path: &Path) -> &Path {
    let there = path.ancestors().find(|path| path.exists());
    there.unwrap_or(Path::new("."))
}

/// Converts `free` blocks to bytes. Returns `None` for implausible values: network file systems may report
/// zero blocks, or more free blocks than exist.
fn free(size: u64, all: u64, free: u64) -> Option<u64> {
    let plausible = size > 0 && all > 0 && free <= all;
    plausible.then(|| size.saturating_mul(free))
}

#[cfg(test)]
mod tests {
    use coordinator_core::event::Position;

    use super::*;
    use crate::tests::staged;

    fn default() -> Footprint {
        Footprint::new(&settings::read([]).unwrap(), 224)
    }

    #[test]
    fn a_run_of_101_classes_needs_some_hundred_mebibytes() {
        assert_eq!(default().needs(101).peak() >> 20, 471);
    }

    #[test]
    fn a_file_system_that_says_nothing_has_room() {
        let unknown = [free(0, 9, 9), free(4096, 0, 0), free(4096, 9, u64::MAX)];
        assert_eq!(unknown, [None; 3]);
        assert_eq!([free(4096, 9, 0), free(4096, 9, 2)], [Some(0), Some(8192)]);
    }

    #[test]
    fn a_shortage_names_the_folder_and_both_numbers_and_counts_what_is_there() {
        let directory = tempfile::tempdir().unwrap();
        let checkpoints = Checkpoints::open(directory.path());
        // No disk has room for this many classes.
        let classes = 1 << 45;
        let missing = |classes| {
            let checked = default().check(directory.path(), &checkpoints, classes);
            checked.err().map(|error| error.to_string())
        };
        let line = missing(classes).unwrap();
        let folder = directory.path().to_str().unwrap();
        assert!(line.starts_with(folder), "{line}");
        let mebibytes = default().needs(classes).peak().div_ceil(1 << 20);
        assert!(line.contains(&format!("need {mebibytes} MiB")), "{line}");
        assert!(missing(2).is_none_or(|line| line.contains("need 470 MiB")));

        let state = staged(&vec![0; 3 << 20]);
        checkpoints.commit(Position::start_of(2), state).unwrap();
        std::fs::write(directory.path().join(BEST_WEIGHTS), vec![0; 1 << 20]).unwrap();
        let (line, less) = (missing(classes).unwrap(), mebibytes - 4);
        assert!(line.contains(&format!("need {less} MiB")), "{line}");
    }
}
