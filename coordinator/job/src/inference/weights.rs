//! Finds the best weights of a run or its ensemble, and reads what they predict.

use std::ffi::OsString;
use std::fmt::Display;
use std::path::{Path, PathBuf};

use dataset::manifest::Companions;
use raster::profile::Profile;
use scoring::{Calibrated, DecisionRule, Objective, OutputStats};
use weight_files::{class_names, metadata};

use crate::exit::Failure;
use crate::exit_code::ExitCode;
use crate::stored::find::{self, Needs};
use crate::stored::latest::note_skipped_run;

/// A weight file and its metadata. It is left to the worker to refuse a file whose metadata is missing or damaged.
#[derive(Clone)]
pub struct Weights {
    /// The run directory, or the file itself if that was named.
    pub run: PathBuf,
    pub path: PathBuf,
    pub objective: Objective,
    /// The names of the classes, labels or targets.
    pub names: Vec<String>,
    /// The statistics of each label or target. Classes have none.
    pub outputs: Vec<OutputStats>,
    /// The decision threshold of each class of a single-label model. It is empty if no class has one.
    pub(crate) of_classes: Vec<OutputStats>,
    pub(crate) rule: DecisionRule,
    /// Identifies the model, so that an ONNX export can be matched to its run: the validation loss in the file's metadata,
    /// and the `--min-recall` that `evaluate --save` has stored.
    pub id: [Option<String>; 2],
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
        let names = class_names(&path).unwrap_or_default();
        Ok(Self::described(run, path.clone(), names, |key| {
            metadata(&path, key)
        }))
    }

    /// Like [`find`](Self::find), but `name` may also be an ONNX export, which only an evaluation can apply.
    pub fn find_or_onnx(name: &Path) -> Result<Self, Failure> {
        if !is_onnx(name) {
            return Self::find(name);
        }
        let unusable = |cause: &dyn Display| {
            Failure::new(ExitCode::Weights, format!("{}: {cause}", name.display()))
        };
        let file = std::fs::read(name).map_err(|error| unusable(&error))?;
        let entries = export::onnx_metadata(&file).unwrap_or_default();
        let names = entries
            .get("classes")
            .and_then(|json| serde_json::from_str(json).ok());
        let names = names.ok_or_else(|| {
            unusable(&"it is damaged, or `coordinator export` has not written it")
        })?;
        Ok(Self::described(
            name.to_owned(),
            name.to_owned(),
            names,
            |key| entries.get(key).cloned(),
        ))
    }

    fn described(
        run: PathBuf,
        path: PathBuf,
        names: Vec<String>,
        metadata: impl Fn(&str) -> Option<String>,
    ) -> Self {
        let [task, outputs] = [Objective::METADATA_KEY, OutputStats::METADATA_KEY]
            .map(|key| metadata(key).unwrap_or_default());
        let objective = Objective::named(&task).unwrap_or_default();
        let stats: Vec<OutputStats> = serde_json::from_str(&outputs).unwrap_or_default();
        let temperature = metadata("temperature").and_then(|text| text.parse().ok());
        Self {
            objective,
            names,
            outputs: objective.targets(&stats).to_vec(),
            of_classes: objective.classes(&stats).to_vec(),
            rule: DecisionRule::of(objective.classes(&stats), temperature.unwrap_or(1.0)),
            id: ["validation_loss", export::Ensemble::DEMAND_KEY].map(metadata),
            path,
            run,
        }
    }

    pub fn is_onnx(&self) -> bool {
        is_onnx(&self.path)
    }

    pub(crate) fn calibrated(&self) -> Calibrated<'_> {
        Calibrated {
            objective: self.objective,
            temperature: self.rule.temperature,
            stats: if self.objective.has_classes() {
                &self.of_classes
            } else {
                &self.outputs
            },
        }
    }

    /// Returns the arguments of `worker predict` with these weights and further `flags`.
    pub fn arguments(&self, flags: &[impl AsRef<str>]) -> Vec<OsString> {
        let mut arguments = vec!["predict".into(), "--weights".into(), (&self.path).into()];
        arguments.extend(flags.iter().map(|flag| flag.as_ref().into()));
        arguments
    }
}

fn is_onnx(path: &Path) -> bool {
    path.extension()
        .is_some_and(|extension| extension.eq_ignore_ascii_case("onnx"))
        && !path.is_dir()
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
