//! What a model learns to predict, and the targets of the objectives that have more than a class index.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The kind of prediction problem, which `--task` selects.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Objective {
    /// Each image has exactly one class. The loss is cross-entropy, and the activation is softmax.
    #[default]
    SingleLabel,
    /// Each image has any number of labels. The loss is binary cross-entropy, and the activation is sigmoid.
    MultiLabel,
    /// Each image has one or several numbers. The loss is the mean squared error of the standardized targets.
    Regression,
}

impl Objective {
    pub const ALL: [Self; 3] = [Self::SingleLabel, Self::MultiLabel, Self::Regression];
    /// The key of the objective's name in the metadata of a weight file. Single-label files do not have it.
    pub const METADATA_KEY: &str = "task";

    /// Returns the value of `--task`.
    pub const fn name(self) -> &'static str {
        match self {
            Self::SingleLabel => "single-label",
            Self::MultiLabel => "multi-label",
            Self::Regression => "regression",
        }
    }

    pub fn named(name: &str) -> Option<Self> {
        Self::ALL
            .into_iter()
            .find(|objective| objective.name() == name)
    }

    /// Returns whether an image's target is a class index. Otherwise it is a row of [`Targets`].
    pub const fn has_classes(self) -> bool {
        matches!(self, Self::SingleLabel)
    }

    /// Returns the objective that the metadata of a weight file names, or `None` if it names an unknown one.
    pub fn of_weights(name: Option<&str>) -> Option<Self> {
        name.map_or(Some(Self::default()), Self::named)
    }

    /// Returns the class of an image with this label, or `None` if the label is only its stratum for the split.
    pub fn class_of(self, label: u32) -> Option<u32> {
        self.has_classes().then_some(label)
    }

    /// Returns how many of a model's `outputs` have a place in each row of [`Targets`], and have [`OutputStats`].
    pub const fn target_count(self, outputs: usize) -> usize {
        if self.has_classes() { 0 } else { outputs }
    }

    /// Returns those of a model's `outputs` that have a place in each row of [`Targets`].
    pub fn targets<T>(self, outputs: &[T]) -> &[T] {
        &outputs[..self.target_count(outputs.len())]
    }

    /// Returns those of a model's `outputs` that are classes, which the label of an image indexes.
    pub fn classes<T>(self, outputs: &[T]) -> &[T] {
        &outputs[self.target_count(outputs.len())..]
    }

    /// Returns whether an option, named as in `config.toml`, means anything for this objective.
    pub fn supports(self, option: &str) -> bool {
        match option {
            "limit-per-class" | "top" | "uncalibrated" => self == Self::SingleLabel,
            "class-weights" | "label-smoothing" => self != Self::Regression,
            _ => true,
        }
    }

    /// Returns the loss of a model with this many outputs that guesses uniformly, or predicts the mean.
    pub fn chance_loss(self, outputs: usize) -> f64 {
        match self {
            Self::SingleLabel => (outputs as f64).ln(),
            Self::MultiLabel => std::f64::consts::LN_2,
            Self::Regression => 1.0,
        }
    }

    /// Returns the singular and the plural of what an output of the model is called.
    pub const fn output_nouns(self) -> [&'static str; 2] {
        match self {
            Self::SingleLabel => ["class", "classes"],
            Self::MultiLabel => ["label", "labels"],
            Self::Regression => ["target", "targets"],
        }
    }

    /// Formats a number of outputs with its noun, such as `3 labels`.
    pub fn format_outputs(self, count: usize) -> String {
        format!("{count} {}", self.output_nouns()[usize::from(count != 1)])
    }
}

impl fmt::Display for Objective {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// One image's target for each output of the model, as a sparse row. A label is 1 or 0, and a number is in the
/// user's units. NaN stands for a target that is not known, which losses and metrics mask.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Targets(Box<[(u32, u32)]>);

impl Targets {
    /// The maximum number of images times outputs in a data set. The coordinator holds the validation set's outputs.
    pub const MAX_CELLS: usize = 500_000_000;

    /// Returns the output index and the value of each target that is not 0, in the order of the outputs.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = (u32, f32)> + '_ {
        self.0
            .iter()
            .map(|(output, bits)| (*output, f32::from_bits(*bits)))
    }

    pub fn get(&self, output: u32) -> f32 {
        let found = self.0.binary_search_by_key(&output, |(output, _)| *output);
        found.map_or(0.0, |at| f32::from_bits(self.0[at].1))
    }

    /// Returns whether the row is valid for a model with this many outputs.
    pub fn fits(&self, outputs: usize) -> bool {
        self.iter()
            .all(|(output, value)| (output as usize) < outputs && !value.is_infinite())
    }
}

impl FromIterator<(u32, f32)> for Targets {
    /// Takes pairs of output index and value in any order. An output keeps its first value other than 0.
    fn from_iter<T: IntoIterator<Item = (u32, f32)>>(pairs: T) -> Self {
        // The values are stored as bits, with one pattern for NaN, so that rows can be compared and hashed.
        let bits = |value: f32| if value.is_nan() { f32::NAN } else { value }.to_bits();
        let pairs = pairs.into_iter().filter(|(_, value)| *value != 0.0);
        let mut row = Vec::from_iter(pairs.map(|(output, value)| (output, bits(value))));
        row.sort_by_key(|(output, _)| *output);
        row.dedup_by_key(|(output, _)| *output);
        Self(row.into())
    }
}

/// What a multi-label or regression model stores about one of its outputs, apart from the weights.
#[derive(Debug, Clone, Copy, PartialEq, Default, Serialize, Deserialize)]
pub struct OutputStats {
    /// The mean of the training targets, which the baseline predicts. For a label, it is the label's frequency.
    pub mean: f64,
    /// The standard deviation by which the regression loss divides the errors.
    pub std: f64,
    /// The decision threshold: a label is predicted if its probability is at least this.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub threshold: Option<f64>,
    /// The half-width of a number's 90 % prediction interval. It needs at least 9 validation images.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub margin: Option<f64>,
}

impl OutputStats {
    /// The key in the metadata of a weight file, whose value is a JSON array with one object for each output.
    pub const METADATA_KEY: &str = "outputs";
    /// The decision threshold of a label for which no other is clearly better.
    pub const DEFAULT_THRESHOLD: f64 = 0.5;
}
