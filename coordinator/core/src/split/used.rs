//! Recognizes the images that a run has used, whatever they are called now.

use std::collections::{HashMap, HashSet};

use protocol::Checksum;

/// An entry of the data set's file list, as stored in the run directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListedFile {
    /// The file's path, relative to the data directory.
    pub path: String,
    /// The file's size in bytes.
    pub size: u64,
    /// The checksum of the file's contents, or `None` until a worker has read the file.
    pub checksum: Option<Checksum>,
}

/// The training, validation or test set. They are ordered by precedence, for an image that has been in several.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Set {
    Train,
    Validation,
    Test,
}

/// How a run has used an image. The uses are ordered by precedence, like the sets.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Usage {
    pub set: Set,
    /// Whether this is a training image of a linear probe, which has left the backbone unchanged.
    pub is_head_only: bool,
}

impl Usage {
    pub fn has_trained_backbone(self) -> bool {
        self == Set::Train.into()
    }
}

impl From<Set> for Usage {
    fn from(set: Set) -> Self {
        let is_head_only = false;
        Self { set, is_head_only }
    }
}

/// The use of each image of one or several runs. An image is identified by its checksum. Where that is missing, as
/// before a run that streams has read the file, it is identified by its path and size.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct UsedImages {
    by_checksum: HashMap<Checksum, Usage>,
    /// The sizes of the images in `by_checksum`.
    sizes: HashSet<u64>,
    /// The use and the checksum for each path and size.
    by_path: HashMap<(String, u64), (Usage, Option<Checksum>)>,
}

impl UsedImages {
    pub fn add(&mut self, file: &ListedFile, usage: impl Into<Usage>) {
        let usage = usage.into();
        if let Some(checksum) = file.checksum {
            self.sizes.insert(file.size);
            let known = self.by_checksum.entry(checksum).or_insert(usage);
            *known = usage.min(*known);
        }
        let key = (file.path.clone(), file.size);
        let new = (usage, file.checksum);
        let known = self.by_path.entry(key).or_insert(new);
        *known = new.min(*known);
    }

    pub fn is_empty(&self) -> bool {
        self.by_path.is_empty()
    }

    /// Returns whether the checksum of a file of this size can match, and so is worth computing.
    pub fn has_size(&self, size: u64) -> bool {
        self.sizes.contains(&size)
    }

    /// Maps the [stem](Self::stem) of each earlier image whose checksum is not in `present` to its use.
    pub fn vanished(&self, present: &HashSet<Checksum>) -> HashMap<&str, Usage> {
        let mut usages = HashMap::new();
        for ((path, _), (usage, checksum)) in &self.by_path {
            if checksum.is_none_or(|checksum| !present.contains(&checksum)) {
                let known = usages.entry(Self::stem(path)).or_insert(*usage);
                *known = (*usage).min(*known);
            }
        }
        usages
    }

    /// Returns a path without its extension, which stays the same when the image is converted to another format.
    pub fn stem(path: &str) -> &str {
        let parts = path.rsplit_once('.');
        parts
            .filter(|(_, extension)| {
                extension.chars().all(char::is_alphanumeric)
                    && !extension.chars().all(char::is_numeric)
            })
            .map_or(path, |(stem, _)| stem)
    }

    pub fn set_of(&self, path: &str, size: u64, checksum: Option<Checksum>) -> Option<Set> {
        Some(self.usage_of(path, size, checksum)?.set)
    }

    pub fn usage_of(&self, path: &str, size: u64, checksum: Option<Checksum>) -> Option<Usage> {
        let by_checksum = checksum.and_then(|checksum| self.by_checksum.get(&checksum).copied());
        let by_path = self.by_path.get(&(path.to_owned(), size));
        let by_path = by_path.filter(|(_, known)| known.is_none() || checksum.is_none());
        let by_path = by_path.map(|(usage, _)| *usage);
        by_checksum.into_iter().chain(by_path).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::listed_file;

    #[test]
    fn a_converted_image_has_the_stem_of_the_one_that_has_vanished() {
        let mut used = UsedImages::default();
        used.add(&listed_file("a/1.jpg", 9, 1), Set::Train);
        let vanished = used.vanished(&HashSet::new());
        assert_eq!(vanished[UsedImages::stem("a/1.jp2")].set, Set::Train);
        for whole in ["a.b/c", "1.2.840.7", "c"] {
            assert_eq!(UsedImages::stem(whole), whole);
        }
    }

    #[test]
    fn content_identifies_an_image_and_else_its_path_and_size() {
        let mut used = UsedImages::default();
        used.add(&listed_file("a", 9, 1), Set::Test);
        used.add(&listed_file("b", 9, 1), Set::Train);
        used.add(&listed_file("c", 9, 0), Set::Validation);
        let set = |path, size, checksum| used.set_of(path, size, Checksum::new(checksum));
        assert_eq!(
            [set("a", 9, 1), set("renamed", 9, 1), set("b", 9, 0)],
            [Some(Set::Train); 3]
        );
        assert_eq!(set("c", 9, 5), Some(Set::Validation));
        assert_eq!([set("b", 9, 2), set("b", 8, 0)], [None; 2]);
    }
}
