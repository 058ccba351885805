//! The content of a report, read from the run directory and free of markup.

use std::collections::BTreeMap;
use std::path::Path;

use coordinator_config::Given;
use coordinator_core::calibration::Calibration;
use coordinator_core::event::{Breakdown, TestFigures};
use models::Model;
use rundir::{BAD_FILES, CONFIG, CURVES, MistakeImage, PREDICTIONS, Split, StoreError, StoredRun};
use scoring::{Metric, Objective};
use serde::Serialize;

use crate::assessment::{Assessment, objective};
use crate::figures::ClassificationMetrics;
use crate::outputs::OutputResults;

pub struct Report {
    pub(super) run: StoredRun,
    pub(super) name: String,
    pub(super) settings: BTreeMap<String, String>,
    pub(super) split: Option<Split>,
    pub(super) skipped: usize,
    pub(super) test: Option<TestFigures>,
    pub(super) assessment: Option<Assessment>,
    pub(super) curves: Option<Vec<u8>>,
    pub(super) predictions: Option<Vec<u8>>,
    pub(super) judged: Option<Evaluation>,
    pub(super) objective: Objective,
    pub(super) outputs: Option<OutputResults>,
}

/// The results of evaluating the best weights on the validation set or on other images.
pub struct Evaluation {
    /// The singular noun for an evaluated image, such as `validation image`.
    pub images: &'static str,
    pub figures: ClassificationMetrics,
    /// The result of temperature scaling, if the run recorded one.
    pub calibration: Option<Calibration>,
    /// The misclassified images with the highest loss, worst first.
    pub worst: Vec<Misclassified>,
}

#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Misclassified {
    /// The path of the image. In a run's report, it is relative to the data directory.
    #[serde(rename = "path")]
    pub file: String,
    #[serde(rename = "label")]
    pub truth: String,
    pub predicted: String,
    pub loss: f64,
    /// The thumbnail of the image. A run stores thumbnails only when it ends.
    #[serde(skip)]
    pub image: Option<MistakeImage>,
}

pub fn name(run: &Path) -> String {
    let path = run.canonicalize().unwrap_or_else(|_| run.to_owned());
    let name = path.file_name().unwrap_or(run.as_os_str());
    name.to_string_lossy().into_owned()
}

/// Returns the settings in the `config.toml` of a run, as text by key.
pub fn settings(run: &StoredRun) -> Result<BTreeMap<String, String>, StoreError> {
    let given: Given = toml::from_str(&run.settings)
        .map_err(|error| StoreError::damaged(&run.path.join(CONFIG), error.message()))?;
    Ok(given.texts().collect())
}

impl Report {
    pub fn of(run: StoredRun) -> Result<Self, StoreError> {
        let skipped = run.file(BAD_FILES)?.unwrap_or_default();
        let split = run.split()?;
        Ok(Self {
            name: name(&run.path),
            settings: settings(&run)?,
            skipped: skipped.iter().filter(|byte| **byte == b'\n').count(),
            test: run.test()?,
            objective: objective(&run),
            outputs: OutputResults::read(&run)?,
            assessment: Assessment::read(&run)?,
            curves: run.file(CURVES)?,
            predictions: run.file(PREDICTIONS)?,
            judged: split
                .as_ref()
                .map_or(Ok(None), |split| Evaluation::of(&run, &split.classes))?,
            split,
            run,
        })
    }

    pub(super) fn setting(&self, key: &str) -> Option<&str> {
        self.settings.get(key).map(String::as_str)
    }

    /// Returns the name of the run's model, which is the default one for an older run without a `model` setting.
    pub(super) fn model(&self) -> &str {
        self.setting("model").unwrap_or(Model::default().name())
    }
}

impl Evaluation {
    /// Returns the results that the run recorded for the validation set in its best epoch.
    pub fn of(run: &StoredRun, classes: &[String]) -> Result<Option<Self>, StoreError> {
        let Some(best) = run.record.best() else {
            return Ok(None);
        };
        let Some(Breakdown::Classes(confusion)) = run.breakdown(best.epoch)? else {
            return Ok(None);
        };
        let top5 = best.scores.get(Metric::Top5Accuracy).unwrap_or(f64::NAN);
        let Some(figures) =
            ClassificationMetrics::of(classes, &confusion, best.validation_loss, top5)
        else {
            return Ok(None);
        };
        let files = run.files()?;
        let mut images = run.mistakes()?;
        let worst = confusion.mistakes().iter().map(|mistake| {
            let image = images.iter().position(|of| of.image == mistake.sample);
            let file = files.get(mistake.sample as usize);
            Misclassified {
                file: file.map_or_else(String::new, |file| file.path.clone()),
                truth: figures.name(mistake.truth as usize).to_owned(),
                predicted: figures.name(mistake.predicted as usize).to_owned(),
                loss: mistake.loss,
                image: image.map(|at| images.swap_remove(at)),
            }
        });
        let worst = worst.collect();
        Ok(Some(Self {
            images: "validation image",
            figures,
            calibration: best.calibration,
            worst,
        }))
    }
}
