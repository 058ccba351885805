//! The changes that a review or a teacher makes to a data set: other labels, images that are left out, and further images.
//!
//! The crate `decisions` derives them from the user's CSV files, once for each run. The run stores them and sends them
//! to its workers, so every process lists the same images whatever becomes of those files.

mod apply;
mod distillation;
mod locate;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

pub use distillation::{Distillation, SoftTargets, UnlabelledImage};
use input::class_name;
pub use locate::locate;
use protocol::{Objective, Targets};
use serde::{Deserialize, Serialize};

use crate::content_id::ContentId;

/// The name of the file in a run directory.
pub const FILE_NAME: &str = "corrections.json";

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Annotations {
    /// The run whose review led to the decisions, and whose split they keep.
    pub reviewed: Option<ReviewedRun>,
    /// The CSV files with the decisions of the last round.
    pub files: BTreeSet<ContentId>,
    /// Whether the data has no labels of its own, so that only the decisions name images.
    pub is_data_unlabelled: bool,
    /// The classes, labels or targets that the data lacks. They follow its own, whose indices do not change.
    pub new_outputs: Vec<String>,
    /// The decisions of all rounds, by the image's path in the manifest.
    pub decisions: BTreeMap<String, Decision>,
    /// The paths of the held-out images. If there are validation images, all others train.
    pub validation: BTreeSet<String>,
    pub test: BTreeSet<String>,
    /// For a student, what its teacher adds. The decisions are then those with which the teacher has trained.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub distillation: Option<Distillation>,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ReviewedRun {
    pub id: String,
    /// The directory or the URL at which the run was last seen.
    pub location: PathBuf,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Decision {
    pub id: ContentId,
    /// The image's label, or `None` if it is unusable.
    pub label: Option<Label>,
    /// The [text](Label::text) of the label that this one replaces. It is empty for an unlabelled image.
    pub previous: String,
    /// Whether the person has kept the label that the page showed. Later reviews then leave the image alone.
    pub is_confirmed: bool,
    /// Where the image is, unless it is in the data.
    pub origin: Option<Origin>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Origin {
    /// A folder, an archive, shards or a list.
    pub collection: PathBuf,
    /// The image's path in the collection.
    pub entry: String,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum Label {
    Class(String),
    /// The value of each label or target that is known.
    Targets(BTreeMap<String, f32>),
}

impl Label {
    /// Returns the label of an image with this `class` or these `targets`. `names` are those of the outputs.
    pub fn new(objective: Objective, names: &[String], class: u32, targets: &Targets) -> Self {
        if objective.has_classes() {
            return Self::Class(names[class as usize].clone());
        }
        let values = names
            .iter()
            .zip(0..)
            .map(|(name, output)| (name.clone(), targets.get(output)));
        Self::Targets(values.filter(|(_, value)| !value.is_nan()).collect())
    }

    /// Formats the label as `cat`, `cat|dog` or `age=3|weight=4.5`.
    pub fn text(&self, objective: Objective) -> String {
        let describe = |(name, value): (&String, &f32)| match objective {
            Objective::Regression => Some(format!("{name}={value}")),
            _ => (*value > 0.0).then(|| name.clone()),
        };
        match self {
            Self::Class(name) => name.clone(),
            Self::Targets(values) => {
                class_name::join(&Vec::from_iter(values.iter().filter_map(describe)))
            }
        }
    }

    /// Returns the classes, labels or targets that the label says something about.
    pub fn names(&self) -> Vec<&String> {
        match self {
            Self::Class(name) => vec![name],
            Self::Targets(values) => values.keys().collect(),
        }
    }
}

impl Decision {
    /// Returns the image and its place, if the decision adds it to the data.
    pub fn addition(&self) -> Option<(ContentId, &Origin)> {
        self.label.as_ref()?;
        Some((self.id, self.origin.as_ref()?))
    }
}

impl Annotations {
    pub fn from_json(json: &[u8]) -> serde_json::Result<Self> {
        serde_json::from_slice(json)
    }

    pub fn to_json(&self) -> String {
        serde_json::json!(self).to_string()
    }

    /// Returns whether the annotations decide which images are held out.
    pub fn fixes_split(&self) -> bool {
        !self.validation.is_empty()
    }

    /// Returns the collections from which images are added.
    pub fn collections(&self) -> BTreeSet<&Path> {
        let origins = self.decisions.values().filter_map(Decision::addition);
        let taught = self
            .distillation
            .iter()
            .filter_map(|distillation| distillation.collection.as_deref());
        origins
            .map(|(_, origin)| origin.collection.as_path())
            .chain(taught)
            .collect()
    }
}
