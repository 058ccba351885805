//! Recognizes exact copies of a run's images by the sizes and checksums in its `files.jsonl`.

use coordinator_core::event::{Checksum, ListedFile};
use coordinator_core::split::{Set, Usage, UsedImages};
use coordinator_core::words::count;
use rundir::{Lineage, Split, StoreError, StoredRun};
use twox_hash::XxHash3_64;

#[derive(Debug, Default)]
pub struct RunFiles {
    /// The run's own images, and those that have trained its initial weights.
    images: UsedImages,
    pub leaks: Leaks,
}

/// The ways in which a run's held-out images have trained its weights.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Leaks {
    /// The numbers of validation images and of test images that are copies of the run's training images.
    pub duplicates: [usize; 2],
    /// The numbers of validation images and of test images that have trained the initial weights.
    pub trained_before: [usize; 2],
    /// Whether an earlier run with some of these classes trained the initial weights on images that are not known.
    pub is_untraced: bool,
    /// The number of training and validation images that are new to the initial backbone, unless all are.
    pub unseen: Option<u64>,
}

const TRAINED: &str =
    "an earlier run has, or may have, trained the initial weights on some of its images";

const UNTRACED: &str = "an earlier run may have trained the initial weights on its images, which \
    --pretrained can only rule out if it names that run's directory";

impl Leaks {
    pub(crate) fn spoil_held_out_images(&self) -> bool {
        self.is_untraced || [self.duplicates, self.trained_before] != [[0; 2]; 2]
    }

    /// Describes the leak that spoils a cross-validated set of this many `images`, if there is one. Only runs of older
    /// versions have training images in it that are known to have trained the backbone.
    pub(crate) fn describe_across_folds(&self, images: u64) -> Vec<String> {
        let has_others = self.unseen.is_some_and(|unseen| images > unseen);
        let leaks = self.is_untraced || self.trained_before[0] > 0 || has_others;
        Vec::from_iter(leaks.then(|| TRAINED.to_owned()))
    }

    /// Describes the leaks of the validation set (`set` 0) or the test set (1), which has this number of `images`.
    pub(crate) fn describe(&self, set: usize, images: u64) -> Vec<String> {
        let all = count(images as usize, "image");
        let mut reasons = match self.duplicates[set] {
            0 => Vec::new(),
            1 => vec![format!("1 of its {all} is a copy of a training image")],
            copies => vec![format!(
                "{copies} of its {all} are copies of training images"
            )],
        };
        if let trained @ 1.. = self.trained_before[set] {
            reasons.push(format!(
                "an earlier run trained the initial weights on {trained} of its {all}"
            ));
        }
        reasons.extend((self.is_untraced && set == 0).then(|| UNTRACED.to_owned()));
        reasons
    }
}

impl RunFiles {
    /// Reads the images of `run`, in the sets of `split`.
    pub fn read(run: &StoredRun, split: &Split) -> Result<Self, StoreError> {
        let (files, lineage) = (run.files()?, run.lineage()?.unwrap_or_default());
        Ok(Self::new(&files, split, &lineage))
    }

    pub fn new(files: &[ListedFile], split: &Split, lineage: &Lineage) -> Self {
        let (mut all, inherited) = (Self::default(), lineage.used_images());
        all.leaks.is_untraced = lineage.is_untraced(&split.classes, files);
        let (mut fine_tuned, mut unseen) = (0, 0);
        for (file, set) in split.listed(files) {
            let has_trained = |used: &UsedImages| {
                used.set_of(&file.path, file.size, file.checksum) == Some(Set::Train)
            };
            if set != Set::Train {
                let index = usize::from(set == Set::Test);
                all.leaks.duplicates[index] += usize::from(has_trained(&all.images));
                all.leaks.trained_before[index] += usize::from(has_trained(&inherited));
            }
            if set != Set::Test {
                let usage = inherited.usage_of(&file.path, file.size, file.checksum);
                match usage.is_some_and(Usage::has_trained_backbone) {
                    true => fine_tuned += 1,
                    false => unseen += 1,
                }
            }
            all.images.add(file, set);
        }
        all.leaks.unseen = (fine_tuned > 0).then_some(unseen);
        for (file, usage) in lineage.files().filter(|(_, usage)| usage.set == Set::Train) {
            all.images.add(&file, usage);
        }
        all
    }

    /// Returns the set that has a copy of the file at the relative `path`. `read` returns the file's content.
    pub fn set_of(
        &self,
        path: &str,
        size: u64,
        read: impl FnOnce() -> Option<Vec<u8>>,
    ) -> Option<Set> {
        self.images
            .set_of(path, size, checksum_for(&self.images, size, read))
    }
}

/// Returns the checksum of a file of `size` bytes. It calls `read` only if the checksum can match one of `images`.
pub fn checksum_for(
    images: &UsedImages,
    size: u64,
    read: impl FnOnce() -> Option<Vec<u8>>,
) -> Option<Checksum> {
    let content = images.has_size(size).then(read).flatten()?;
    Checksum::new(XxHash3_64::oneshot(&content))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cross_validated_set_leaks_if_it_has_more_images_than_are_new_to_the_backbone() {
        let leaks = Leaks {
            unseen: Some(12),
            ..Leaks::default()
        };
        assert_eq!(leaks.describe_across_folds(12), [""; 0]);
        assert_eq!(leaks.describe_across_folds(13), [TRAINED]);
    }

    #[test]
    fn copies_are_recognized_by_content_or_else_by_path_and_size() {
        // The checksum of the content `a`, as `xxhsum -H3` prints it.
        const A: u64 = 0xe6c6_32b6_1e96_4e1f;
        let files = (1..).zip([A, 0, A, 7, 7, A, A]);
        let files = files.map(|(path, checksum)| ListedFile {
            path: format!("{path}"),
            size: 1,
            checksum: Checksum::new(checksum),
        });
        let paths = |paths: &str| paths.chars().map(String::from).collect();
        let split = Split {
            train: paths("12"),
            validation: paths("34"),
            test: paths("567"),
            ..Split::default()
        };
        let run = RunFiles::new(&Vec::from_iter(files), &split, &Lineage::default());
        assert_eq!(run.leaks.duplicates, [1, 2]);
        let set_of = |path, content: &str| run.set_of(path, 1, || Some(content.into()));
        assert_eq!(set_of("renamed", "a"), Some(Set::Train));
        assert_eq!(set_of("1", "b"), None);
        assert_eq!(set_of("2", "b"), Some(Set::Train));
        assert_eq!(run.set_of("2", 9, || panic!("no file has this size")), None);
    }
}
