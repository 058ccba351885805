//! The findings about a data set, in the form that `coordinator check --images --json` prints.

use scoring::{Estimate, Evaluation, Metric, Objective};
use serde::Serialize;

use crate::wording::Wording;

#[derive(Debug, Default, Serialize)]
pub struct Survey {
    #[serde(skip)]
    pub objective: Objective,
    /// What takes the place of `accuracy`, `wrong_labels` and `classes` for an objective without classes.
    #[serde(flatten)]
    pub targets: Option<TargetFindings>,
    /// The number of readable images.
    pub images: usize,
    pub seconds: f64,
    /// The cross-validated accuracy of a linear probe on the pretrained features; `accuracy_error` is its
    /// standard error. Duplicates count once, and a class within one fold is excluded. `None` if no image could
    /// be scored, or if the data set is too large for features.
    pub accuracy: Option<f64>,
    pub accuracy_error: Option<f64>,
    /// Whether features were computed. Without them, there are only `copies` and `unreadable`.
    pub has_features: bool,
    /// The suspected label errors, most likely first.
    pub wrong_labels: Vec<WrongLabel>,
    /// The groups of near-duplicates. Groups that leak come first, then those with conflicting
    /// labels, then the most similar.
    pub copies: Vec<DuplicateGroup>,
    /// The outliers, starting with the image that is least similar to its nearest neighbours.
    pub unlike_all: Vec<Outlier>,
    /// The per-class results, lowest recall first.
    pub classes: Vec<Class>,
    pub unreadable: Vec<Unreadable>,
    /// A JPEG of some images as the model sees them.
    #[serde(skip)]
    pub inputs: Option<Vec<u8>>,
    /// Whether the settings augment the images of `inputs`.
    #[serde(skip)]
    pub is_augmented: bool,
}

#[derive(Debug, Serialize)]
pub struct TargetFindings {
    /// The names of the labels or targets.
    pub names: Vec<String>,
    /// The out-of-fold evaluation of a linear probe.
    pub evaluation: Evaluation,
    /// The probe's largest errors, the worst first.
    pub wrong_targets: Vec<WrongTarget>,
}

#[derive(Debug, Serialize)]
pub struct WrongTarget {
    #[serde(flatten)]
    pub image: Image,
    pub output: String,
    pub truth: f32,
    /// The label's probability, or the predicted number.
    pub predicted: f64,
}

impl WrongTarget {
    pub fn describe(&self, objective: Objective) -> String {
        (Wording::of(objective).describe)(&self.output, self.truth, self.predicted)
    }
}

impl Survey {
    /// Returns the headline metric of an objective without classes.
    pub fn headline(&self) -> Option<(&Metric, &Estimate)> {
        self.targets.as_ref()?.evaluation.metrics.first_key_value()
    }

    pub fn wrong_targets(&self) -> &[WrongTarget] {
        self.targets
            .as_ref()
            .map_or(&[], |targets| &targets.wrong_targets)
    }

    /// Returns the number of near-duplicates that a run leaves out of its held-out sets.
    pub fn left_out(&self) -> usize {
        let images = self.copies.iter().flat_map(|group| &group.images);
        images.filter(|image| image.set == "unused").count()
    }

    /// Returns the number of near-duplicate groups that leak.
    pub fn leaking(&self) -> usize {
        self.copies.iter().filter(|group| group.leaks()).count()
    }
}

/// An image that a finding refers to.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub struct Image {
    pub path: String,
    pub label: String,
    /// The image's split: `train`, `validation`, `test` or `unused`.
    pub set: &'static str,
    /// A Base64-encoded JPEG thumbnail. Only the first findings of each kind have one.
    #[serde(skip)]
    pub jpeg: Option<String>,
}

#[derive(Debug, Serialize)]
pub struct WrongLabel {
    #[serde(flatten)]
    pub image: Image,
    pub looks_like: String,
    /// The probability of the class `looks_like`, divided by the probability of the label.
    pub times: f64,
}

#[derive(Debug, Serialize)]
pub struct DuplicateGroup {
    /// The cosine similarity between the features of the group's least similar matched pair, if there are
    /// features.
    pub likeness: Option<f64>,
    pub images: Vec<Image>,
}

impl DuplicateGroup {
    /// Returns whether the group has a training image and a validation or test image.
    pub fn leaks(&self) -> bool {
        let is_in = |set: &str| self.images.iter().any(|image| image.set == set);
        is_in("train") && (is_in("validation") || is_in("test"))
    }

    pub fn has_several_labels(&self) -> bool {
        self.images
            .iter()
            .any(|image| image.label != self.images[0].label)
    }
}

#[derive(Debug, Serialize)]
pub struct Outlier {
    #[serde(flatten)]
    pub image: Image,
    /// The mean cosine similarity between the image's features and those of its nearest neighbours.
    pub likeness: f64,
}

#[derive(Debug, PartialEq, Serialize)]
pub struct Class {
    pub name: String,
    pub images: usize,
    pub recognized: usize,
}

impl Class {
    /// Returns the fraction of the class's images that the linear probe classifies correctly.
    pub fn share(&self) -> f64 {
        self.recognized as f64 / self.images.max(1) as f64
    }
}

#[derive(Debug, Serialize)]
pub struct Unreadable {
    pub path: String,
    pub error: String,
}
