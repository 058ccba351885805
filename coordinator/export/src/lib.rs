//! Exports a trained model as ONNX, as a self-describing safetensors file, or as an HTML page.
//!
//! The input is the contents of `best.safetensors`, and the output is the contents of the exported file. The crate
//! does no IO, and equal input gives equal bytes. The ONNX graph and the page are both built by interpreting the
//! [`models::Layer`]s of the model's architecture.

mod ensemble;
#[doc(hidden)]
pub mod fixture;
mod html;
mod inference;
mod onnx;
mod weights;

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

pub use ensemble::Ensemble;
use models::preprocessing::Preprocessing;
use models::{Architecture, Model, Readout};
pub use onnx::metadata as onnx_metadata;
use protocol::{Objective, OutputStats};
use weights::Weights;

/// The reason why weights cannot be exported. The message is one line, which the caller prefixes with the file name.
#[derive(Debug, thiserror::Error)]
pub enum ExportError {
    #[error("is damaged: {0}")]
    Damaged(String),
    #[error("has no valid `{key}` in its metadata ({what}): it was not written by a run")]
    Metadata { key: &'static str, what: String },
    #[error("holds {0}")]
    Network(String),
    #[error("cannot be exported: {tensor} has the dtype {found} instead of F32")]
    Dtype { tensor: String, found: String },
    #[error("overflows float16: {tensor} has the value {value}; export it without --half")]
    TooLarge { tensor: String, value: f32 },
    #[error("cannot be exported as HTML: the page does not implement {layer}; use --format onnx")]
    UnsupportedInHtml { layer: String },
    #[error(
        "cannot be exported as HTML: the page does not implement a multilayer head; use --format onnx, or train with --timm-compatible"
    )]
    MultilayerInHtml,
    #[error(
        "cannot be exported as HTML: a browser does not read the bands and the intensity range of its files; use --format onnx"
    )]
    MeasurementsInHtml,
    #[error(
        "cannot be exported as ONNX: its members take other bands, or only some have an intensity range; export one of them"
    )]
    DifferentInputs,
    #[error(
        "cannot be exported with its preprocessing: ONNX does not scale each image by its own percentiles; use --raw"
    )]
    PerImageRange,
}

/// The inputs and outputs of an ONNX model.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Interface {
    /// The model takes uint8 images of any size, and returns predictions.
    Images,
    /// The model takes normalized tensors, and returns the outputs of its head.
    Tensors,
}

/// The data type of the exported weights.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Dtype {
    /// Single precision, in which a run stores its weights.
    F32,
    /// Half precision, which halves the file size.
    F16,
}

/// The best weights of a run, checked against the architecture that their metadata names.
#[derive(Debug)]
pub struct Trained {
    model: Model,
    architecture: Architecture,
    weights: Weights,
    objective: Objective,
    /// The names of the classes, labels or targets, in the order of the outputs.
    classes: Vec<String>,
    /// The threshold or margin of each output. A single-label model has them only if a class has a threshold.
    outputs: Vec<OutputStats>,

    preprocessing: Preprocessing,
}

impl Trained {
    /// Parses and checks the contents of a run's `best.safetensors`.
    pub fn read(file: &[u8]) -> Result<Self, ExportError> {
        let weights = Weights::parse(file)?;
        let classes: Vec<String> = weights.metadata_value("classes")?;
        let (model, preprocessing) = (weights.model()?, weights.preprocessing()?);
        let input = preprocessing.input_shape();
        let readout = Readout::from_metadata(|key| weights.metadata.get(key));
        let architecture = model.architecture(input).with_readout(readout, input);
        weights.check(&architecture, classes.len())?;
        let (objective, outputs) = weights.objective(classes.len())?;
        Ok(Self {
            model,
            architecture,
            preprocessing,
            objective,
            classes,
            outputs,
            weights,
        })
    }

    /// The state dict under timm's names, with the classes and the preprocessing in the metadata.
    pub fn to_safetensors(&self, dtype: Dtype) -> Result<Vec<u8>, ExportError> {
        let (mut tensors, metadata) = (self.weights.tensors.clone(), self.metadata());
        let head = self.architecture.classifier_names();
        for (name, stored) in &mut tensors {
            let keeps_f32 = head.contains(name) && self.head_dtype(dtype) == Dtype::F32;
            if dtype == Dtype::F16 && !keeps_f32 {
                stored.halve(name)?;
            }
        }
        Ok(Weights { tensors, metadata }.to_bytes())
    }

    /// Divides the classifier by the temperature, so that a plain softmax gives the calibrated probabilities.
    pub fn fold_temperature(&mut self) -> Result<(), ExportError> {
        let temperature = self.temperature()?;
        for name in self.architecture.classifier_names() {
            let values = self.weights.tensor(&name).values.into_iter();
            let values =
                Vec::from_iter(values.map(|value| (f64::from(value) / temperature) as f32));
            self.weights
                .tensors
                .entry(name)
                .and_modify(|stored| stored.bytes = weights::f32_bytes(&values));
        }
        self.weights.metadata.remove("temperature");
        Ok(())
    }

    /// Whether the model was exported from PyTorch rather than built in.
    pub fn is_exported(&self) -> bool {
        self.model.graph().is_some()
    }

    /// The divisor of the logits that temperature scaling found, or 1 for a file without calibration.
    pub fn temperature(&self) -> Result<f64, ExportError> {
        let stored = self.weights.optional_number("temperature")?;
        Ok(stored.filter(|value| *value > 0.0).unwrap_or(1.0))
    }

    /// Replaces the temperature of classes, and the thresholds or margins.
    pub fn set_calibration(&mut self, temperature: f64, outputs: &[OutputStats]) {
        let (metadata, key) = (&mut self.weights.metadata, OutputStats::METADATA_KEY);
        if self.objective.has_classes() {
            metadata.insert("temperature".to_owned(), temperature.to_string());
        }
        match outputs {
            [] => metadata.remove(key),
            _ => metadata.insert(key.to_owned(), serde_json::json!(outputs).to_string()),
        };
        self.outputs = outputs.to_vec();
    }

    /// Adds an entry to the metadata of the file.
    pub fn set_metadata(&mut self, key: &str, value: String) {
        self.weights.metadata.insert(key.to_owned(), value);
    }

    /// The index of each class that `--min-recall` has given a threshold, and the probability from which it is predicted.
    pub fn class_thresholds(&self) -> Vec<(usize, f64)> {
        let outputs = self.objective.classes(&self.outputs).iter().enumerate();
        outputs
            .filter_map(|(class, output)| Some((class, output.threshold?)))
            .collect()
    }

    /// The decision threshold of each label as a logit. Unlike a probability, it does not round to 0 or 1 in float32.
    fn logit_thresholds(&self) -> Vec<f32> {
        let logit = |output: &OutputStats| {
            let threshold = output.threshold.unwrap_or(OutputStats::DEFAULT_THRESHOLD);
            let odds = threshold / (1.0 - threshold).max(f64::EPSILON / 2.0);
            (odds.ln() as f32).max(f32::MIN)
        };
        self.outputs.iter().map(logit).collect()
    }

    /// A regression head stays in float32, because float16 would overflow or round values in the user's units. So
    /// does a multilayer head, whose many weights are too small for float16.
    fn head_dtype(&self, dtype: Dtype) -> Dtype {
        match self.objective {
            _ if self.architecture.readout() == Readout::Multilayer => Dtype::F32,
            Objective::SingleLabel | Objective::MultiLabel => dtype,
            Objective::Regression => Dtype::F32,
        }
    }

    /// One line that describes an export of `bytes` bytes to the user.
    pub fn summary(&self, bytes: usize) -> String {
        let (epoch, [height, width]) = (
            self.weights.metadata.get("epoch"),
            self.preprocessing.image_size.sides(),
        );
        format!(
            "{:.1} MB, the weights of epoch {}, {}, {height} x {width} pixels",
            bytes as f64 / 1e6,
            epoch.map_or("?", String::as_str),
            self.objective.format_outputs(self.classes.len()),
        )
    }

    /// The metadata of an ONNX or safetensors export: that of the run, plus the preprocessing.
    fn metadata(&self) -> BTreeMap<String, String> {
        let mut metadata = self.weights.metadata.clone();

        metadata.extend(self.preprocessing.to_metadata());
        metadata
    }
}
