//! The JSON lines that the coordinator and the Python package exchange with the worker's inference commands.
//!
//! `worker predict` and `worker embed` answer each [`InferenceRequest`] with one [`Response`], in the same order:
//!
//! ```text
//! "a.jpg"        {"path": "a.jpg", "classes": ["daisy", "rose"], "probabilities": [0.93, 0.04], "unknown": false}
//! ["a.jpg", 3]   {"path": "a.jpg", "loss": 0.0726, "predicted": 3, "among_five": true, "logits": {"row": "…"}}
//! "b.jpg"        {"path": "b.jpg", "error": "is empty"}
//! ```
//!
//! The caller knows whether it has asked for a [`Prediction`], a [`Score`] or a [`Row`]. The lines have no tag, because
//! those with a prediction are also the output of `coordinator predict --json`.

use std::collections::BTreeMap;
use std::path::PathBuf;

use data_encoding::BASE64;
use protocol::warning::Warning;
use scoring::{Mistake, Objective};
use serde::{Deserialize, Serialize};

use crate::marks::Mark;

/// Bytes that a worker sends in Base64.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Bytes(pub Vec<u8>);

impl TryFrom<String> for Bytes {
    type Error = data_encoding::DecodeError;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        BASE64.decode(text.as_bytes()).map(Self)
    }
}

impl From<Bytes> for String {
    fn from(bytes: Bytes) -> Self {
        BASE64.encode(&bytes.0)
    }
}

/// An image to apply the model to. `Image` is a path, or an object for an image in an archive.
#[derive(Debug, Serialize, Deserialize)]
#[serde(untagged)]
pub enum InferenceRequest<Image> {
    Image(Image),
    /// An image with the index of one of the model's outputs. A single-label model returns its [`Score`] with that as
    /// the true class, and other models explain that output in the heat map.
    WithTarget(Image, u32),
}

impl<Image> InferenceRequest<Image> {
    pub fn image(&self) -> &Image {
        match self {
            Self::Image(image) | Self::WithTarget(image, _) => image,
        }
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Response<T> {
    pub path: String,
    #[serde(flatten)]
    pub outcome: Outcome<T>,
    /// The ways in which the image is unlike those that the model was trained on.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<Mark>,
    /// With `--thumbnails`, a small square image with its heat map, as interleaved RGB bytes in row-major order.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub thumbnail: Option<Bytes>,
    /// The thumbnail without its heat map.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub plain_thumbnail: Option<Bytes>,
}

/// The result for one image, or the reason why it has none, such as an unreadable file. The worker goes on with the
/// next image either way.
#[derive(Debug, Serialize, Deserialize)]
#[serde(untagged)]
pub enum Outcome<T> {
    Done(T),
    Failed { error: String },
}

/// How well a single-label model classifies an image whose class is known.
#[derive(Debug, Serialize, Deserialize)]
pub struct Score {
    /// The cross-entropy loss, or `None` if it is not finite.
    pub loss: Option<f64>,
    /// The most probable class, whatever threshold the model has.
    pub predicted: u32,
    pub among_five: bool,
    pub logits: Row,
}

/// The outputs of `worker predict --raw` or the features of `worker embed` for one image.
#[derive(Debug, Serialize, Deserialize)]
pub struct Row {
    /// The values as little-endian float32.
    #[serde(rename = "row")]
    pub bytes: Bytes,
}

impl Row {
    pub fn new(values: &[f32]) -> Self {
        let bytes = values.iter().flat_map(|value| value.to_le_bytes());
        Self {
            bytes: Bytes(bytes.collect()),
        }
    }

    pub fn values(&self) -> impl Iterator<Item = f32> {
        let (values, _) = self.bytes.0.as_chunks();
        values.iter().copied().map(f32::from_le_bytes)
    }
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(untagged)]
pub enum Prediction {
    /// The top-k classes of an image, most probable first, unless a class has reached its threshold and leads.
    Classes {
        classes: Vec<String>,
        probabilities: Vec<f64>,
        /// Whether the image is out-of-distribution. `None` if the weights have no class centroids, or with
        /// `--uncalibrated`.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        unknown: Option<bool>,
    },
    /// The labels that reach their thresholds, most probable first, and the probabilities of all labels.
    Labels {
        labels: Vec<String>,
        probabilities: BTreeMap<String, f64>,
    },
    Numbers {
        values: BTreeMap<String, f64>,
        intervals: BTreeMap<String, Option<[f64; 2]>>,
    },
}

/// A line of input for `worker latency`, which answers with the seconds that the model takes for one image.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum LatencyRequest {
    /// The path of a run's weights.
    Trained(PathBuf),
    Backbone {
        /// The name of a built-in model, or the architecture of an exported one as JSON.
        model: String,
        weights: Option<PathBuf>,
        /// The channels, the height and the width of the input.
        input: [u32; 3],
    },
}

/// One line of output from `worker copies`.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum CopiesLine {
    /// The number of images that have been read.
    Done(usize),
    /// The pairs of duplicates, by their input lines.
    Pairs(Vec<(u32, u32)>),
}

/// One line of output from `worker survey`.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum SurveyLine {
    Done(usize),
    Found(Box<Findings>),
}

/// The findings about images, which are identified by their input line.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Findings {
    /// The readable images.
    pub lines: Vec<usize>,
    /// For each readable image, its fold and whether its out-of-fold prediction is correct. `None` if no other
    /// fold has its class. Empty without features.
    pub recognized: Vec<Option<(usize, bool)>>,
    /// The suspected wrong labels, most suspicious first: the image, its predicted class, and that class's
    /// probability divided by the label's.
    pub labels: Vec<(usize, usize, f64)>,
    /// Without classes, a row of out-of-fold logits or numbers for each readable image. Only the folds of `recognized`
    /// count then, and `mistakes` takes the place of `labels`.
    pub outputs: Vec<f32>,
    pub mistakes: Vec<Mistake>,
    /// The pairs of duplicates, with the cosine similarity of their features if there are features.
    pub copies: Vec<(u32, u32, Option<f64>)>,
    /// For each input line, the first image of its group, after duplicates have joined the given groups.
    pub groups: Vec<u32>,
    /// The outliers, most extreme first: the image and its mean similarity to its nearest neighbours.
    pub strangers: Vec<(usize, f64)>,
    /// The pairs of identical, copied, altered and look-alike images, including chains.
    pub duplicates: [Vec<(u32, u32)>; 4],
    pub unreadable: Vec<Unreadable>,
    /// The warnings about images of which the model misses much.
    pub warnings: Vec<Warning>,
    /// Thumbnails of the flagged images that the report shows, each as its index and its HWC RGB bytes.
    pub pictures: Vec<(usize, Bytes)>,
    /// A JPEG of some images as the model sees them.
    pub inputs: Option<Bytes>,
    /// The objective, which the coordinator fills in.
    #[serde(skip)]
    pub objective: Objective,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Unreadable {
    pub image: usize,
    pub error: String,
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn a_response_has_the_result_that_was_asked_for_or_an_error() {
        let line = json!({"path": "a", "row": "AACAPwAAAMA="});
        let response: Response<Row> = from_value(line.clone()).unwrap();
        assert_eq!(json!(response), line);
        let Outcome::Done(row) = response.outcome else {
            panic!("{response:?}");
        };
        assert_eq!(Vec::from_iter(row.values()), [1.0, -2.0]);
        assert_eq!(row.bytes, Row::new(&[1.0, -2.0]).bytes);

        assert!(from_value::<Response<Score>>(line).is_err());
        let failed: Response<Score> =
            from_value(json!({"path": "b", "error": "is empty"})).unwrap();
        assert!(matches!(failed.outcome, Outcome::Failed { error } if error == "is empty"));
    }
}
