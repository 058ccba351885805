//! Encodes and decodes `inherited.json`, the images of the runs that trained a run's initial weights. Each run of a
//! chain stores those of all earlier ones, which may then be moved or deleted.

use std::collections::{BTreeMap, BTreeSet};

use coordinator_core::event::{Checksum, ListedFile};
use coordinator_core::split::{Set, Usage, UsedImages};
use data_encoding::BASE64;
use dataset::manifest::annotations::ReviewedRun;
use serde::{Deserialize, Serialize};

use super::files::Line;

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(try_from = "Record", into = "Record")]
pub struct Lineage {
    /// The use of each path, size and checksum.
    images: BTreeMap<(String, u64, Option<Checksum>), Usage>,
    /// The classes of earlier runs of which only the weights were found, with at most the fingerprints of their images.
    pub untraced_classes: Vec<String>,
    /// The run whose weights are the initial ones, if its directory was named.
    pub parent: Option<ReviewedRun>,
}

#[derive(Default, Serialize, Deserialize)]
struct Record {
    train: Vec<Line>,
    validation: Vec<Line>,
    test: Vec<Line>,
    /// The positions in `train` of the images that have only trained linear probes.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    head_only: BTreeSet<usize>,
    untraced_classes: Vec<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    parent: Option<ReviewedRun>,
}

/// The uses of an image, by their number in a fingerprint.
const USAGES: [(Set, bool); 4] = [
    (Set::Train, false),
    (Set::Train, true),
    (Set::Validation, false),
    (Set::Test, false),
];

impl Lineage {
    /// The key of the [fingerprints](Self::fingerprints) in the metadata of exported weights.
    pub const METADATA_KEY: &str = "image_fingerprints";

    /// Returns the checksum, the size and the use of each image in 17 bytes, as Base64. They hold no name.
    pub fn fingerprints(&self) -> String {
        let fingerprint = |(file, usage): (ListedFile, Usage)| {
            let number = USAGES
                .iter()
                .position(|own| *own == (usage.set, usage.is_head_only))?;
            Some(
                [
                    &file.checksum?.get().to_le_bytes()[..],
                    &file.size.to_le_bytes(),
                    &[number as u8],
                ]
                .concat(),
            )
        };
        // In the order of the paths, they would tell which images share a class.
        let all = BTreeSet::from_iter(self.files().filter_map(fingerprint));
        BASE64.encode(&Vec::from_iter(all).concat())
    }

    /// Adds the images of [`Self::fingerprints`]. Returns `None` if the `text` is damaged or empty.
    pub fn add_fingerprints(&mut self, text: &str) -> Option<()> {
        let bytes = BASE64.decode(text.as_bytes()).ok()?;
        let (all @ [_, ..], []) = bytes.as_chunks::<17>() else {
            return None;
        };
        for [numbers @ .., usage] in all {
            let number = |at: usize| u64::from_le_bytes(numbers.as_chunks().0[at]);
            let (set, is_head_only) = *USAGES.get(usize::from(*usage))?;
            let file = ListedFile {
                path: String::new(),
                size: number(1),
                checksum: Checksum::new(number(0)),
            };
            self.add(file, Usage { set, is_head_only });
        }
        Some(())
    }

    /// Returns whether an earlier run may have trained on some of these `files` unnoticed. Fingerprints that match none
    /// do not rule that out, because the files may have been converted.
    pub fn is_untraced(&self, classes: &[String], files: &[ListedFile]) -> bool {
        let has_fingerprint = |file: &ListedFile| {
            self.images
                .contains_key(&(String::new(), file.size, file.checksum))
        };
        self.untraced_classes
            .iter()
            .any(|class| classes.contains(class))
            && !files.iter().any(has_fingerprint)
    }

    /// Records how an earlier run used `file`. Training takes precedence over validation, and that over test.
    pub fn add(&mut self, file: ListedFile, usage: Usage) {
        let key = (file.path, file.size, file.checksum);
        let known = self.images.entry(key).or_insert(usage);
        *known = usage.min(*known);
    }

    pub fn files(&self) -> impl Iterator<Item = (ListedFile, Usage)> {
        self.images.iter().map(|((path, size, checksum), usage)| {
            let file = ListedFile {
                path: path.clone(),
                size: *size,
                checksum: *checksum,
            };
            (file, *usage)
        })
    }

    pub fn used_images(&self) -> UsedImages {
        let mut used = UsedImages::default();
        self.files()
            .for_each(|(file, usage)| used.add(&file, usage));
        used
    }
}

impl From<Lineage> for Record {
    fn from(lineage: Lineage) -> Self {
        let mut record = Self::default();
        for (file, usage) in lineage.files() {
            if usage.is_head_only {
                record.head_only.insert(record.train.len());
            }
            let lines = match usage.set {
                Set::Train => &mut record.train,
                Set::Validation => &mut record.validation,
                Set::Test => &mut record.test,
            };
            lines.push(Line::from(&file));
        }
        record.parent = lineage.parent;
        record.untraced_classes = lineage.untraced_classes;
        record
    }
}

impl TryFrom<Record> for Lineage {
    type Error = String;

    fn try_from(record: Record) -> Result<Self, String> {
        let mut lineage = Self {
            untraced_classes: record.untraced_classes,
            parent: record.parent,
            ..Self::default()
        };
        for (lines, set) in [
            (record.train, Set::Train),
            (record.validation, Set::Validation),
            (record.test, Set::Test),
        ] {
            for (position, line) in lines.into_iter().enumerate() {
                let is_head_only = set == Set::Train && record.head_only.contains(&position);
                lineage.add(line.try_into()?, Usage { set, is_head_only });
            }
        }
        Ok(lineage)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fingerprints_keep_the_use_of_each_content_and_no_name() {
        let mut lineage = Lineage::default();
        for ((set, is_head_only), number) in USAGES.into_iter().zip(1..) {
            let file = ListedFile {
                path: format!("secret/{number}.jpg"),
                size: 9,
                checksum: Checksum::new(number),
            };
            lineage.add(file, Usage { set, is_head_only });
        }
        let (text, mut read) = (lineage.fingerprints(), Lineage::default());
        read.add_fingerprints(&text).unwrap();
        let usages = |lineage: &Lineage| {
            Vec::from_iter(
                lineage
                    .files()
                    .map(|(file, usage)| (file.checksum, file.size, usage)),
            )
        };
        assert_eq!(usages(&read), usages(&lineage));
        assert!(read.files().all(|(file, _)| file.path.is_empty()));
        for damaged in ["", "!", &text[4..]] {
            assert_eq!(read.add_fingerprints(damaged), None, "{damaged}");
        }
    }
}
