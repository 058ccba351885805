//! What a run says about the groups and the duplicates in its split.

use std::fmt::{self, Display, Formatter};

use protocol::groups::Groups;
use protocol::warning::{Warning, WarningKind};
use protocol::{DataFile, Part};

use crate::split::MAX_SEARCHED;
use crate::words::{count, few};

const SEVERAL_LABELS: &str = "; if an image can have several labels, give --task multi-label";
const REVIEWED_SPLIT: &str = "--corrections keeps the split of the reviewed run";
const TEACHERS_SPLIT: &str = "a student keeps the split of its teacher";

/// What decides which set an image is in.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SplitOrigin {
    Stratified,
    Random,
    /// The data set defines the set.
    Data,
    /// The run directory of a resumed run.
    Stored,
    /// The run whose review led to `--corrections`.
    Reviewed,
    /// The teacher of a student.
    Teacher,
}

impl SplitOrigin {
    /// Returns what has put the held-out `image` into its set. Data may define a test set alone.
    pub(crate) fn of(self, image: &DataFile) -> Self {
        match self {
            Self::Stratified | Self::Random if image.part == Part::Test => Self::Data,
            origin => origin,
        }
    }
}

/// The validation and test images that are related to a training image.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Crossing {
    pub images: usize,
    /// The path of one such image, and that of its training image.
    pub held_out: String,
    pub trained: String,
    pub origin: SplitOrigin,
    /// How many of `images` are test images.
    pub tested: usize,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SplitNote {
    /// The run's own split keeps related images in one set.
    Together {
        /// The number of groups that the data set names.
        groups: usize,
        /// The number of images that have a duplicate, and the number of groups that they form.
        duplicates: usize,
        duplicate_groups: usize,
    },
    /// The run streams, or has more than [`MAX_SEARCHED`] images.
    NotSearched { streams: bool, origin: SplitOrigin },
    /// These images would form too large a group of near duplicates, and are split as distinct images.
    Chained { images: usize },
    /// These images have other labels than an identical one. `example` has the paths of one pair.
    ConflictingLabels {
        images: usize,
        example: [String; 2],
        suggests_multi_label: bool,
    },
    /// These classes have too few groups to hold one out.
    Unvalidated { classes: Vec<String> },
    /// No training image of these classes can be decoded, which a run that streams learns in its first epoch.
    Undecodable { classes: Vec<String> },
    /// Groups that the data set names have images in the training set and in another.
    GroupsCross(Crossing),
    /// Near duplicates of training images are in another set.
    DuplicatesCross(Crossing),
    /// `kept` images stay in the sets that they had in the runs that trained the initial weights.
    Inherited { kept: usize, new: usize },
    /// The earlier runs held out only one set, and there are too few new images to fill the other.
    HeldOutRedivided,
    /// Validation or test images have trained the initial weights. `example` is the path of one.
    TrainedBefore {
        images: usize,
        example: String,
        origin: SplitOrigin,
    },
    /// An earlier run fine-tuned the backbone on this many training images or their groups.
    FineTunedBefore { images: usize },
    /// Only `unseen` images of the trials are new to the backbone, which is too few to score the trials on them alone.
    SearchOnFineTuned { unseen: usize },
}

impl SplitNote {
    /// Returns the warning of a note that bears on the run's results.
    pub fn warning(&self) -> Option<Warning> {
        Some(match self {
            Self::Together { .. }
            | Self::NotSearched { .. }
            | Self::Inherited { .. }
            | Self::FineTunedBefore { .. } => return None,
            Self::Chained { images } => chained(*images),
            Self::ConflictingLabels {
                images,
                example,
                suggests_multi_label,
            } => conflicting_labels(*images, example, *suggests_multi_label),
            Self::Unvalidated { classes } => unvalidated(classes),
            Self::Undecodable { classes } => undecodable(classes),
            Self::GroupsCross(crossing) => {
                crossing.warning(WarningKind::GroupsAcrossSets, "the same group as")
            }
            Self::DuplicatesCross(crossing) => crossing.warning(
                WarningKind::DuplicatesAcrossSets,
                "nearly the same content as",
            ),
            Self::HeldOutRedivided => Warning::new(
                WarningKind::HeldOutSplitAgain,
                "there are too few new images, so those that the earlier run held out are split again; a test \
                 result is slightly optimistic if that run validated on them",
                "add new images for a fair test",
            ),
            Self::TrainedBefore {
                images,
                example,
                origin,
            } => trained_before(*images, example, *origin),
            Self::SearchOnFineTuned { unseen } => search_on_fine_tuned(*unseen),
        })
    }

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
            example: [first, file].map(|image| image.path.clone()),
            suggests_multi_label: files.iter().all(|file| file.targets.iter().len() == 0),
        })
    }
}

impl Display for SplitNote {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Self::Together {
                groups,
                duplicates,
                duplicate_groups,
            } => describe_together(f, *groups, *duplicates, *duplicate_groups),
            Self::NotSearched { streams, origin } => {
                f.write_str("split: skips the search for duplicates, because the run ")?;
                match streams {
                    true => f.write_str("streams")?,
                    false => write!(f, "has more than {MAX_SEARCHED} images")?,
                }
                f.write_str(match origin {
                    SplitOrigin::Stratified => {
                        "; `coordinator check --images` writes a list that groups them"
                    }
                    _ => "; `coordinator check --images` finds them",
                })
            }
            Self::Inherited { kept, new } => write!(
                f,
                "split: keeps {} in the sets of the earlier run, and splits {}",
                count(*kept, "image"),
                count(*new, "new image")
            ),
            Self::FineTunedBefore { images } => describe_fine_tuned(f, *images),
            _ => (self.warning()).map_or(Ok(()), |warning| f.write_str(&warning.line())),
        }
    }
}

fn chained(images: usize) -> Warning {
    let cause = format!(
        "{images} images look so alike that they would form too large a group, so the split treats them as distinct"
    );
    let remedy = "if they show the same objects, name those with --group-column or --group-pattern";
    Warning::new(WarningKind::SimilarImages, cause, remedy).with_count(images)
}

fn conflicting_labels(
    pairs: usize,
    [one, other]: &[String; 2],
    may_be_multi_label: bool,
) -> Warning {
    let cause = format!(
        "{} of identical images with different labels, such as {one} and {other}",
        count(pairs, "pair")
    );
    let hint = if may_be_multi_label {
        SEVERAL_LABELS
    } else {
        ""
    };
    let remedy = format!("`coordinator check --images` lists them{hint}");
    Warning::new(WarningKind::ConflictingLabels, cause, remedy).with_count(pairs)
}

fn unvalidated(classes: &[String]) -> Warning {
    let cause = format!(
        "no validation images for {}: too few groups or distinct images to hold one out",
        few(classes)
    );
    let remedy = "add images of other groups";
    Warning::new(WarningKind::UnvalidatedClasses, cause, remedy).with_count(classes.len())
}

fn undecodable(classes: &[String]) -> Warning {
    let cause = format!(
        "no training image of {} can be decoded, so the model does not learn to predict {}",
        few(classes),
        if classes.len() == 1 { "it" } else { "them" },
    );
    let remedy = "replace the files in bad-files.jsonl";
    Warning::new(WarningKind::UndecodableClasses, cause, remedy).with_count(classes.len())
}

fn trained_before(images: usize, example: &str, origin: SplitOrigin) -> Warning {
    let reason = match origin {
        SplitOrigin::Data => "the data defines this split",
        SplitOrigin::Reviewed => REVIEWED_SPLIT,
        SplitOrigin::Teacher => TEACHERS_SPLIT,
        _ => "there are too few other images",
    };
    let cause = format!(
        "the initial weights were already trained on {} to validate or test on, such as {example}: {reason}, and the \
         results may look too good",
        count(images, "image"),
    );
    let remedy = "hold out new images, or leave out --pretrained";
    Warning::new(WarningKind::TrainedBefore, cause, remedy).with_count(images)
}

fn describe_fine_tuned(f: &mut Formatter<'_>, images: usize) -> fmt::Result {
    write!(
        f,
        "split: the cross-validated results and the calibration leave out {} on which an earlier run fine-tuned \
         the backbone",
        count(images, "training image")
    )
}

fn search_on_fine_tuned(unseen: usize) -> Warning {
    let cause = format!(
        "the trials have only {} on which no earlier run fine-tuned the backbone, so they are scored on its training \
         images too, and may choose badly",
        count(unseen, "image")
    );
    let remedy = "add images, or choose another --recipe";
    Warning::new(WarningKind::SearchOnTrainedImages, cause, remedy).with_count(unseen)
}

fn describe_together(
    f: &mut Formatter<'_>,
    groups: usize,
    duplicates: usize,
    duplicate_groups: usize,
) -> fmt::Result {
    let named = format!("the data's {}", count(groups, "group"));
    let found = format!(
        "{} of duplicates ({duplicates} images)",
        count(duplicate_groups, "group")
    );
    match (groups, duplicates) {
        (0, 0) => f.write_str("split: no duplicates were found"),
        (_, 0) => write!(f, "split: keeps {named} on one side each"),
        (0, _) => write!(f, "split: keeps {found} on one side each"),
        _ => write!(f, "split: keeps {named} and {found} on one side each"),
    }
}

impl Crossing {
    fn warning(&self, kind: WarningKind, relation: &str) -> Warning {
        let Self {
            images,
            held_out,
            trained,
            origin,
            tested,
        } = self;
        let sets = match *tested {
            0 => "validation",
            all if all == *images => "test",
            _ => "validation and test",
        };
        let (reason, remedy) = match origin {
            SplitOrigin::Stratified => (
                "no split could keep them together",
                "add images of other groups",
            ),
            SplitOrigin::Random => ("--split random ignores groups", "use --split stratified"),
            SplitOrigin::Data => (
                "the data defines this split",
                "move related images into one set",
            ),
            SplitOrigin::Stored => ("a resumed run keeps its split", "start a new run"),
            SplitOrigin::Reviewed => (
                REVIEWED_SPLIT,
                "to draw a new split, clear the column `run` in the files of decisions, and give those of all rounds \
                 to --corrections; if the data has sets of its own, also correct those",
            ),
            SplitOrigin::Teacher => (
                TEACHERS_SPLIT,
                "train a new teacher whose split keeps related images in one set",
            ),
        };
        let cause = format!(
            "{} to validate or test on {} {relation} a training image, such as {held_out} ({trained}): {reason}, and \
             the {sets} results may look too good",
            count(*images, "image"),
            if *images == 1 { "has" } else { "have" },
        );
        Warning::new(kind, cause, remedy).with_count(*images)
    }
}
