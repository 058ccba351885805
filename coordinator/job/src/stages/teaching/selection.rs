//! Chooses the images that get soft targets, if a student has more than fit into a message to its workers.

use dataset::manifest::{DataFile, Part};
use scoring::{Objective, stratified_sample};

// Workers get the soft targets in one message of at most 64 MiB.
pub(super) const MAX_IMAGES: usize = 100_000;
/// Beyond this many targets, each image keeps only its largest probabilities, and a regression takes fewer images.
pub(super) const MAX_TARGETS: usize = 1_500_000;

/// Returns the most images that get soft targets. A regression needs all its targets, whereas small probabilities can go.
pub(crate) fn most_images(objective: Objective, outputs: usize) -> usize {
    match objective {
        Objective::Regression => MAX_IMAGES.min(MAX_TARGETS / outputs.max(1)),
        _ => MAX_IMAGES,
    }
}

/// The images that a teacher gets to see.
#[derive(Debug, PartialEq)]
pub(super) struct Selection {
    /// The indices of the labelled ones.
    pub(super) labelled: Vec<usize>,
    /// The number of the unlabelled ones.
    pub(super) unlabelled: usize,
}

impl Selection {
    /// Chooses at `most` so many of the teacher's `files` and of the `unlabelled` images. Each kind may take half of the
    /// room, and what the other leaves.
    pub(super) fn new(files: &[DataFile], unlabelled: usize, most: usize) -> Self {
        let mut labelled: Vec<usize> = (0..files.len()).collect();
        if files.len() + unlabelled <= most {
            return Self {
                labelled,
                unlabelled,
            };
        }
        labelled.retain(|at| files[*at].part == Part::Train);
        let unlabelled = unlabelled.min(most - labelled.len().min(most / 2));
        let images = labelled
            .iter()
            .map(|at| (files[*at].label, files[*at].group));
        let sample = stratified_sample(images, most - unlabelled, 0);
        Self {
            labelled: sample.into_iter().map(|at| labelled[at]).collect(),
            unlabelled,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn training_images_and_unlabelled_ones_share_the_room() {
        let file = |at: u32| DataFile {
            label: at % 2,
            part: if at < 20 { Part::Test } else { Part::Train },
            ..DataFile::default()
        };
        let files: Vec<_> = (0..100).map(file).collect();
        for (unlabelled, most, expected) in [
            (10, 110, (100, 10)),
            (10, 109, (80, 10)),
            (0, 40, (40, 0)),
            (10, 40, (30, 10)),
            (500, 40, (20, 20)),
            (500, 200, (80, 120)),
        ] {
            let chosen = Selection::new(&files, unlabelled, most);
            assert_eq!((chosen.labelled.len(), chosen.unlabelled), expected);
            let odd = chosen.labelled.iter().filter(|at| *at % 2 == 1).count();
            assert_eq!(2 * odd, expected.0);
            assert!(expected.0 == 100 || chosen.labelled[0] >= 20);
        }
    }
}
