//! Encodes and decodes `inherited.json`, the images of the runs that trained a run's initial weights. Each run of a
//! chain stores those of all earlier ones, which may then be moved or deleted.

use std::collections::BTreeMap;

use coordinator_core::event::{Checksum, ListedFile};
use coordinator_core::split::{Set, UsedImages};
use serde::{Deserialize, Serialize};

use super::files::Line;

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(try_from = "Record", into = "Record")]
pub struct Lineage {
    /// The set of each path, size and checksum.
    images: BTreeMap<(String, u64, Option<Checksum>), Set>,
    /// The classes of earlier runs whose images are not known, because only their weights were found.
    pub untraced_classes: Vec<String>,
}

#[derive(Default, Serialize, Deserialize)]
struct Record {
    train: Vec<Line>,
    validation: Vec<Line>,
    test: Vec<Line>,
    untraced_classes: Vec<String>,
}

impl Lineage {
    /// Records that an earlier run had `file` in `set`. Training takes precedence over validation, and that over test.
    pub fn add(&mut self, file: ListedFile, set: Set) {
        let key = (file.path, file.size, file.checksum);
        let known = self.images.entry(key).or_insert(set);
        *known = set.min(*known);
    }

    pub fn files(&self) -> impl Iterator<Item = (ListedFile, Set)> {
        self.images.iter().map(|((path, size, checksum), set)| {
            let file = ListedFile {
                path: path.clone(),
                size: *size,
                checksum: *checksum,
            };
            (file, *set)
        })
    }

    pub fn used_images(&self) -> UsedImages {
        let mut used = UsedImages::default();
        self.files().for_each(|(file, set)| used.add(&file, set));
        used
    }
}

impl From<Lineage> for Record {
    fn from(lineage: Lineage) -> Self {
        let mut record = Self::default();
        for (file, set) in lineage.files() {
            let lines = match set {
                Set::Train => &mut record.train,
                Set::Validation => &mut record.validation,
                Set::Test => &mut record.test,
            };
            lines.push(Line::from(&file));
        }
        record.untraced_classes = lineage.untraced_classes;
        record
    }
}

impl TryFrom<Record> for Lineage {
    type Error = String;

    fn try_from(record: Record) -> Result<Self, String> {
        let mut lineage = Self {
            untraced_classes: record.untraced_classes,
            ..Self::default()
        };
        for (lines, set) in [
            (record.train, Set::Train),
            (record.validation, Set::Validation),
            (record.test, Set::Test),
        ] {
            for line in lines {
                lineage.add(line.try_into()?, set);
            }
        }
        Ok(lineage)
    }
}
