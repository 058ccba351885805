//! Finds the best weights of a run or its ensemble, and reads what they predict.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use dataset::manifest::Companions;
use raster::profile::Profile;
use scoring::{DecisionRule, Objective, OutputStats};
use weight_files::{class_names, metadata};

use crate::exit::Failure;
use crate::stored::find::{self, Needs};
use crate::stored::latest::note_skipped_run;

/// A weight file and its metadata. It is left to the worker to refuse a file whose metadata is missing or damaged.
pub struct Weights {
    /// The run directory, or the file itself if that was named.
    pub run: PathBuf,
    pub path: PathBuf,
    pub objective: Objective,
    /// The names of the classes, labels or targets.
    pub names: Vec<String>,
    /// The statistics of each label or target. Classes have none.
    pub outputs: Vec<OutputStats>,
    /// What the classes have in their place, if one has a threshold.
    pub(crate) of_classes: Vec<OutputStats>,
    pub(crate) rule: DecisionRule,
}

impl Weights {
    /// `name` is a run directory, `latest`, or a weight file.
    pub fn find(name: &Path) -> Result<Self, Failure> {
        let run = find::run(name, Needs::Weights)?;
        note_skipped_run(name, &run);
        let path = if run.is_file() {
            run.clone()
        } else {
            find::model(&run)?
        };
        let [task, outputs] = [Objective::METADATA_KEY, OutputStats::METADATA_KEY]
            .map(|key| metadata(&path, key).unwrap_or_default());
        let objective = Objective::named(&task).unwrap_or_default();
        let stats: Vec<OutputStats> = serde_json::from_str(&outputs).unwrap_or_default();
        let temperature = metadata(&path, "temperature").and_then(|text| text.parse().ok());
        Ok(Self {
            objective,
            names: class_names(&path).unwrap_or_default(),
            outputs: objective.targets(&stats).to_vec(),
            of_classes: objective.classes(&stats).to_vec(),
            rule: DecisionRule::of(objective.classes(&stats), temperature.unwrap_or(1.0)),
            path,
            run,
        })
    }

    /// Returns the arguments of `worker predict` with these weights and further `flags`.
    pub fn arguments(&self, flags: &[impl AsRef<str>]) -> Vec<OsString> {
        let mut arguments = vec!["predict".into(), "--weights".into(), (&self.path).into()];
        arguments.extend(flags.iter().map(|flag| flag.as_ref().into()));
        arguments
    }
}

/// Returns whether the model in the file `weights` takes DICOM files and arrays even where pictures lie beside them.
pub fn companions_of(weights: &Path) -> Companions {
    let profile = metadata(weights, Profile::METADATA_KEY);
    let has = |key| metadata(weights, key).is_some();
    let takes_them = match profile.as_deref().and_then(Profile::from_json) {
        Some(profile) => profile.has_dicom_or_arrays(),
        None => has("bands") || has("intensity_range"),
    };
    match takes_them {
        true => Companions::Kept,
        false => Companions::OfPictures,
    }
}
