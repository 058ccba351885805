//! Recognizes exact copies of a run's images by the sizes and checksums in its `files.jsonl`.

use std::collections::{HashMap, HashSet};

use coordinator_core::event::{Checksum, ListedFile};
use rundir::Split;
use twox_hash::XxHash3_64;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Set {
    Train,
    Validation,
    Test,
}

#[derive(Debug, Default)]
pub struct RunFiles {
    sizes: HashSet<u64>,
    /// The set of each content. Content that is in the training set and in another counts as training.
    by_checksum: HashMap<Checksum, Set>,
    /// The size and set of each file without a checksum, as in the runs of older versions.
    by_path: HashMap<String, (u64, Set)>,
    /// The numbers of validation images and of test images that are copies of training images.
    pub duplicates: [usize; 2],
}

impl RunFiles {
    pub fn new(files: &[ListedFile], split: &Split) -> Self {
        let files: HashMap<&str, &ListedFile> = files
            .iter()
            .map(|file| (file.path.as_str(), file))
            .collect();
        let mut all = Self::default();
        for (set, paths) in [
            (Set::Train, &split.train),
            (Set::Validation, &split.validation),
            (Set::Test, &split.test),
        ] {
            for file in paths.iter().filter_map(|path| files.get(path.as_str())) {
                let Some(checksum) = file.checksum else {
                    all.by_path.insert(file.path.clone(), (file.size, set));
                    continue;
                };
                all.sizes.insert(file.size);
                match (*all.by_checksum.entry(checksum).or_insert(set), set) {
                    (Set::Train, Set::Validation) => all.duplicates[0] += 1,
                    (Set::Train, Set::Test) => all.duplicates[1] += 1,
                    _ => {}
                }
            }
        }
        all
    }

    /// Returns the set that has a copy of the file at the relative `path`. `read` returns the file's content, and is
    /// called only if the run has a file of the same `size`.
    pub fn set_of(
        &self,
        path: &str,
        size: u64,
        read: impl FnOnce() -> Option<Vec<u8>>,
    ) -> Option<Set> {
        let content = self.sizes.contains(&size).then(read).flatten();
        let checksum = content.and_then(|bytes| Checksum::new(XxHash3_64::oneshot(&bytes)));
        let by_checksum = checksum.and_then(|checksum| self.by_checksum.get(&checksum).copied());
        let by_path = self.by_path.get(path).filter(|(known, _)| *known == size);
        by_checksum.or(by_path.map(|(_, set)| *set))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copies_are_recognized_by_content_or_else_by_path_and_size() {
        // The checksum of the content `a`, as `xxhsum -H3` prints it.
        const A: u64 = 0xe6c6_32b6_1e96_4e1f;
        let files = [
            ("1", A),
            ("2", 0),
            ("3", A),
            ("4", 7),
            ("5", 7),
            ("6", A),
            ("7", A),
        ];
        let files = files.map(|(path, checksum)| ListedFile {
            path: path.to_owned(),
            size: 1,
            checksum: Checksum::new(checksum),
        });
        let paths = |paths: &str| paths.chars().map(String::from).collect();
        let split = Split {
            fingerprint: String::new(),
            classes: Vec::new(),
            train: paths("12"),
            validation: paths("34"),
            test: paths("567"),
        };
        let run = RunFiles::new(&files, &split);
        assert_eq!(run.duplicates, [1, 2]);
        assert_eq!(
            run.set_of("renamed", 1, || Some(b"a".into())),
            Some(Set::Train)
        );
        assert_eq!(run.set_of("1", 1, || Some(b"b".into())), None);
        assert_eq!(run.set_of("2", 1, || Some(b"b".into())), Some(Set::Train));
        assert_eq!(run.set_of("2", 9, || panic!("no file has this size")), None);
    }
}
