//! What a teacher hands to its student: the soft targets of the training images, and further images without labels.
//!
//! In the manifest, an unlabelled image is a training image with a hard pseudo-label, so sharding, caching and
//! downloading need not know of it. Only the training loss reads the soft targets.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::path::PathBuf;

use input::text::excerpt;
use protocol::{DataFile, Objective, Part, Targets};
use serde::{Deserialize, Serialize};

use super::{Corrections, Origin, ReviewedRun, locate};
use crate::content_id::ContentId;
use crate::manifest::error::{ManifestError, Result};
use crate::manifest::{ListingRequest, Manifest, Purpose, Source};

/// A sparse row of probabilities, or of numbers in the user's units, each with the index of its output.
pub type SoftTargets = Vec<(u32, f64)>;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Distillation {
    pub teacher: ReviewedRun,
    /// The names of the teacher's classes, labels or targets.
    pub outputs: Vec<String>,
    /// The teacher's training images, by their paths in the manifest.
    pub labelled: BTreeMap<String, SoftTargets>,
    /// A hash of the ground-truth labels. The soft targets contain them, and are stale once they change.
    pub labels: ContentId,
    /// The folder, archive, shards or list that `--unlabelled` named when the soft targets were computed.
    pub collection: Option<PathBuf>,
    pub unlabelled: Vec<UnlabelledImage>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct UnlabelledImage {
    pub id: ContentId,
    /// The image's path in the collection.
    pub entry: String,
    pub targets: SoftTargets,
}

impl UnlabelledImage {
    fn path(&self) -> String {
        format!("unlabelled/{}", self.id)
    }

    fn pseudo_labelled(&self, objective: Objective) -> DataFile {
        let soft = self.targets.iter().copied();
        let (label, targets) = match objective {
            Objective::SingleLabel => {
                let likeliest = soft.max_by(|one, other| one.1.total_cmp(&other.1));
                (likeliest.unwrap_or_default().0, Targets::default())
            }
            Objective::MultiLabel => (
                0,
                soft.map(|(output, value)| (output, value.round() as f32))
                    .collect(),
            ),
            Objective::Regression => (0, single_precision(&self.targets)),
        };
        DataFile {
            path: self.path(),
            size: self.id.size,
            label,
            targets,
            part: Part::Train,
            group: None,
        }
    }
}

fn single_precision(row: &SoftTargets) -> Targets {
    row.iter()
        .map(|(output, value)| (*output, *value as f32))
        .collect()
}

impl Distillation {
    /// Identifies the paths, the sizes and the labels of those `files` that are among the `labelled` ones.
    pub fn digest(
        labelled: &BTreeMap<String, SoftTargets>,
        files: &[DataFile],
        objective: Objective,
    ) -> ContentId {
        let mut files = Vec::from_iter(
            files
                .iter()
                .filter(|file| labelled.contains_key(&file.path)),
        );
        files.sort_by_key(|file| &file.path);
        let mut bytes = Vec::new();
        for file in files {
            bytes.extend(file.path.bytes().chain(file.size.to_le_bytes()));
            let class = objective.class_of(file.label).map(|class| (class, 1.0));
            for (output, value) in class.into_iter().chain(file.targets.iter()) {
                bytes.extend([output.to_le_bytes(), value.to_le_bytes()].as_flattened());
            }
        }
        ContentId::of(&bytes)
    }

    /// Returns the soft targets of each of `files`. The row of a held-out image is empty.
    pub fn targets_of(&self, files: &[DataFile]) -> Vec<Targets> {
        let unlabelled: HashMap<_, _> = self
            .unlabelled
            .iter()
            .map(|image| (image.path(), &image.targets))
            .collect();
        let row = |path: &String| {
            self.labelled
                .get(path)
                .or_else(|| unlabelled.get(path).copied())
        };
        files
            .iter()
            .map(|file| row(&file.path).map(single_precision).unwrap_or_default())
            .collect()
    }

    /// Reduces `manifest` to the teacher's images, in the sets that `corrections` name, and appends the unlabelled ones.
    pub(super) fn apply(
        &self,
        corrections: &Corrections,
        manifest: &mut Manifest,
        request: &ListingRequest,
    ) -> Result<()> {
        for file in &mut manifest.files {
            file.part = corrections.part_of(&file.path);
        }
        // An image that the teacher has not known could be a copy of a held-out one.
        manifest.retain(|file| file.part != Part::Train || self.labelled.contains_key(&file.path));
        if request.purpose == Purpose::Training {
            self.check(corrections, manifest, request.objective())?;
        }
        self.add_unlabelled(manifest, request.source)
    }

    fn check(
        &self,
        corrections: &Corrections,
        manifest: &Manifest,
        objective: Objective,
    ) -> Result<()> {
        let listed: HashSet<&String> = manifest.files.iter().map(|file| &file.path).collect();
        let mut needed = self
            .labelled
            .keys()
            .chain(&corrections.validation)
            .chain(&corrections.test);
        let cause = match needed.find(|path| !listed.contains(path)) {
            Some(path) => format!("lacks the teacher's image {}", excerpt(path)),
            None if manifest.classes != self.outputs => {
                format!("has other {} than the teacher", objective.output_nouns()[1])
            }
            None if Self::digest(&self.labelled, &manifest.files, objective) != self.labels => {
                "has other training images or labels than the soft targets were made for".to_owned()
            }
            None => return Ok(()),
        };
        Err(ManifestError::Setting(format!(
            "the data {cause}: restore it, or train a new teacher on it"
        )))
    }

    fn add_unlabelled(&self, manifest: &mut Manifest, source: &Source) -> Result<()> {
        let Some(collection) = &self.collection else {
            return Ok(());
        };
        let origins = Vec::from_iter(self.unlabelled.iter().map(|image| Origin {
            collection: collection.clone(),
            entry: image.entry.clone(),
        }));
        let mut found = locate(
            self.unlabelled.iter().map(|image| image.id).zip(&origins),
            source,
        )?;
        for image in &self.unlabelled {
            let (file, _) = found.remove(&image.id).ok_or_else(|| {
                ManifestError::Setting(format!(
                    "the unlabelled image {} is not in {}: name its place with --unlabelled, or start a worker that \
                     lacks it with --data coordinator",
                    excerpt(&image.entry),
                    collection.display()
                ))
            })?;
            manifest.added.insert(image.path(), file);
            manifest
                .files
                .push(image.pseudo_labelled(source.layout.objective()));
        }
        Ok(())
    }
}
