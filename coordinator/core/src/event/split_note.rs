//! What a run says about the groups and the duplicates in its split.

use protocol::DataFile;
use protocol::groups::Groups;

use crate::split::MAX_SEARCHED;
use crate::words::{count, few};

const SEVERAL_LABELS: &str = "; if an image can have several labels, give --task multi-label";

/// What decides which set an image is in.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SplitOrigin {
    Stratified,
    Random,
    /// The data set defines the set.
    Data,
    /// The run directory of a resumed run.
    Stored,
}

/// The validation and test images that are related to a training image.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Crossing {
    pub images: usize,
    /// The path of one such image, and that of its training image.
    pub held_out: String,
    pub trained: String,
    pub origin: SplitOrigin,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SplitNote {
    /// The run's own split keeps related images in one set.
    #[error("split: {}", describe_together(*.groups, *.duplicates, *.duplicate_groups))]
    Together {
        /// The number of groups that the data set names.
        groups: usize,
        /// The number of images that have a duplicate, and the number of groups that they form.
        duplicates: usize,
        duplicate_groups: usize,
    },
    /// The run streams, or has more than [`MAX_SEARCHED`] images.
    #[error(
        "split: skips the search for duplicates, because the run {}; `coordinator check --images` {}",
        if *.streams { "streams".to_owned() } else { format!("has more than {MAX_SEARCHED} images") },
        if *.origin == SplitOrigin::Stratified { "writes a list that groups them" } else { "finds them" }
    )]
    NotSearched { streams: bool, origin: SplitOrigin },
    /// These images would form too large a group of near duplicates, and are split as distinct images.
    #[error(
        "warning: {images} images look so alike that they would form too large a group, so the split \
         treats them as distinct; if they show the same objects, name those with --group-column or \
         --group-pattern"
    )]
    Chained { images: usize },
    /// These images have other labels than an identical one. `example` has the paths of one pair.
    #[error(
        "warning: {} of identical images with different labels, such as {}; \
         `coordinator check --images` lists them{}",
        count(*.images, "pair"),
        .example.join(" and "),
        if *.has_classes { SEVERAL_LABELS } else { "" }
    )]
    ConflictingLabels {
        images: usize,
        example: [String; 2],
        has_classes: bool,
    },
    /// These classes have too few groups to hold one out.
    #[error(
        "warning: no validation images for {}: too few groups or distinct images to hold one out; add \
         images of other groups",
        few(.classes)
    )]
    Unvalidated { classes: Vec<String> },
    /// No training image of these classes can be decoded, which a run that streams learns in its first epoch.
    #[error(
        "warning: no training image of {} can be decoded, so the model does not learn to predict {}; \
         replace the files in bad-files.jsonl",
        few(.classes),
        if .classes.len() == 1 { "it" } else { "them" }
    )]
    Undecodable { classes: Vec<String> },
    /// Groups that the data set names have images in the training set and in another.
    #[error("{}", .0.describe("the same group as"))]
    GroupsCross(Crossing),
    /// Near duplicates of training images are in another set.
    #[error("{}", .0.describe("nearly the same content as"))]
    DuplicatesCross(Crossing),
    /// `kept` images stay in the sets that they had in the runs that trained the initial weights.
    #[error(
        "split: keeps {} in the sets of the earlier run, and splits {}",
        count(*.kept, "image"),
        count(*.new, "new image")
    )]
    Inherited { kept: usize, new: usize },
    /// Validation or test images have trained the initial weights. `example` is the path of one.
    #[error(
        "warning: the initial weights were already trained on {} to validate or test on, such as {example}: \
         {}, and the results may look too good",
        count(*.images, "image"),
        if *.origin == SplitOrigin::Data { "the data defines this split" } else { "there are too few other images" }
    )]
    TrainedBefore {
        images: usize,
        example: String,
        origin: SplitOrigin,
    },
}

impl SplitNote {
    /// Reports the `files` that have other labels than the first of their group of `identical` images.
    pub fn conflicting_labels(files: &[DataFile], mut identical: Groups) -> Option<Self> {
        let numbers = identical.numbers();
        let firsts = numbers.iter().map(|at| &files[*at as usize]);
        let mut conflicts = firsts
            .zip(files)
            .filter(|(first, file)| (file.label, &file.targets) != (first.label, &first.targets));
        let (first, file) = conflicts.next()?;
        Some(Self::ConflictingLabels {
            images: 1 + conflicts.count(),
            example: [first, file].map(|of| of.path.clone()),
            has_classes: files.iter().all(|file| file.targets.iter().len() == 0),
        })
    }
}

fn describe_together(groups: usize, duplicates: usize, duplicate_groups: usize) -> String {
    let named = format!("the data's {}", count(groups, "group"));
    let found = count(duplicate_groups, "group");
    let found = format!("{found} of duplicates ({duplicates} images)");
    match (groups, duplicates) {
        (0, 0) => "no duplicates were found".to_owned(),
        (_, 0) => format!("keeps {named} on one side each"),
        (0, _) => format!("keeps {found} on one side each"),
        _ => format!("keeps {named} and {found} on one side each"),
    }
}

impl Crossing {
    fn describe(&self, relation: &str) -> String {
        let (held_out, trained) = (&self.held_out, &self.trained);
        let cause = match self.origin {
            SplitOrigin::Stratified => "no split could keep them together",
            SplitOrigin::Random => "--split random ignores groups",
            SplitOrigin::Data => "the data defines this split",
            SplitOrigin::Stored => "a resumed run keeps its split",
        };
        format!(
            "warning: {} to validate or test on {} {relation} a training image, such as {held_out} \
             ({trained}): {cause}, and the results may look too good",
            count(self.images, "image"),
            if self.images == 1 { "has" } else { "have" },
        )
    }
}
