//! Loads the best weights of a run, with the metadata in their file, or pretrained weights.

use std::collections::HashMap;
use std::error::Error;
use std::path::Path;

use data_encoding::BASE64;
use models::preprocessing::{Preprocessing, UnknownValue};
use models::{InputShape, Model, Readout};
use raster::profile::Profile;
use safetensors::SafeTensors;
use scoring::{DecisionRule, Objective, OutputStats};
use tch::{Device, Kind, Tensor};
use weight_files::ensemble::{self, Member};
use worker_data::Transform;

use super::pass::Reader;
use super::{InferenceError, Result};
use crate::model::Network;
use crate::model::weights::{self, WITHOUT_TF32};

type Metadata = HashMap<String, String>;

/// A trained model with its class names, preprocessing and calibration.
pub(super) struct Trained {
    pub(super) model: Network,
    pub(super) objective: Objective,
    /// The names of the classes, labels or targets.
    pub(super) classes: Vec<String>,
    /// The threshold or margin of each label or target. Empty for classes.
    pub(super) outputs: Vec<OutputStats>,
    pub(super) transform: Transform,
    /// What the model was trained on. Older files do not say.
    profile: Option<Profile>,
    /// The temperature and the thresholds of classes.
    pub(super) rule: DecisionRule,
    /// The unit-length feature centroid of each class, `[classes, features]`, and a threshold. An image is
    /// out-of-distribution if its cosine similarity to the nearest centroid is below the threshold.
    centroids: Option<(Tensor, f64)>,
    /// Whether the model was validated with TF32, if on a GPU.
    allows_tf32: bool,
    /// The factor of this model's outputs in an ensemble, and otherwise 1.
    pub(super) weight: f64,
    /// The further members, if this is the first of an ensemble.
    pub(super) others: Vec<Self>,
}

impl Trained {
    /// Returns whether the image with this row of `features` is out-of-distribution, or `None` if its `predicted` class
    /// has no centroid. That of a class without validation images is zero, so all its images would seem unknown.
    pub(super) fn is_unknown(&self, features: &Tensor, predicted: i64) -> Result<Option<bool>> {
        let Some((directions, below)) = &self.centroids else {
            return Ok(None);
        };
        if directions.f_get(predicted)?.f_any()?.f_int64_value(&[])? == 0 {
            return Ok(None);
        }
        let nearest = directions
            .f_matmul(&l2_normalize(features).f_tr()?)?
            .f_max()?;
        Ok(Some(nearest.f_double_value(&[])? < *below))
    }

    /// Reads the `best.safetensors` or the `ensemble.safetensors` of a run.
    pub(super) fn read(path: &Path, device: Device) -> Result<Self> {
        Self::load(path, device).map_err(|reason| InferenceError::Weights {
            path: path.display().to_string(),
            reason,
        })
    }

    /// Returns all members of an ensemble, or else the model alone.
    pub(super) fn members(&self) -> impl Iterator<Item = &Self> {
        [self].into_iter().chain(&self.others)
    }

    pub(super) fn reader(&self) -> Reader<'_> {
        Reader {
            transform: self.transform,
            profile: self.profile.as_ref(),
        }
    }

    fn load(path: &Path, device: Device) -> Result<Self, Box<dyn Error>> {
        let bytes = std::fs::read(path)?;
        let members = ensemble::members(&bytes)?
            .into_iter()
            .map(|member| Self::of_member(member, device));
        let mut others = members.collect::<Result<Vec<_>, _>>()?;
        cuda::allow_tf32(others.iter().all(|member| member.allows_tf32));
        let first = others.remove(0);
        Ok(Self { others, ..first })
    }

    fn of_member(
        Member { weight, file }: Member<'_>,
        device: Device,
    ) -> Result<Self, Box<dyn Error>> {
        let entries = weights::parse(file)?;
        let metadata = metadata(file).unwrap_or_default();
        let (classes, transform) = described(&metadata)?;
        let network = network(&metadata)?;
        let (objective, outputs) = task(&metadata, classes.len())?;
        let parsed = |key| metadata.get(key)?.parse::<f64>().ok();
        let number = |key| parsed(key).filter(|value| value.is_finite());
        let temperature = number("temperature").filter(|value| *value > 0.0);
        let mut model = Network::with_readout(
            network,
            Readout::from_metadata(|key| metadata.get(key)),
            transform.preprocessing.input_shape(),
            classes.len(),
            device,
            None,
        );
        model.load(entries)?;
        let stats = metadata
            .get(OutputStats::METADATA_KEY)
            .filter(|_| objective.has_classes());
        let stats: Vec<OutputStats> =
            stats.map_or(Ok(Vec::new()), |json| serde_json::from_str(json))?;
        let stats = if stats.len() == classes.len() {
            &stats[..]
        } else {
            &[]
        };
        Ok(Self {
            rule: DecisionRule::of(stats, temperature.unwrap_or(1.0)),
            centroids: centroids(&metadata, classes.len() as i64).zip(number("unknown_below")),
            profile: (metadata.get(Profile::METADATA_KEY))
                .and_then(|json| Profile::from_json(json)),
            allows_tf32: metadata
                .get(WITHOUT_TF32.0)
                .is_none_or(|word| word != WITHOUT_TF32.1),
            model,
            classes,
            transform,
            objective,
            outputs,
            weight,
            others: Vec::new(),
        })
    }
}

/// Loads pretrained weights for feature extraction. `path` has the form that `--pretrained` takes.
pub(super) fn pretrained(
    model: Model,
    input: InputShape,
    path: &str,
    device: Device,
) -> Result<Network> {
    let refused = |path, reason| InferenceError::Weights { path, reason };
    let weights = weights::Pretrained::read(path)
        .map_err(|error| refused(error.path.display().to_string(), error.cause.into()))?;
    // The classifier is not used, so one class is enough.
    let mut network = Network::new(model, input, 1, device, 0);
    network
        .load_pretrained(weights.entries, weights.image_size)
        .map_err(|error| refused(path.to_owned(), error.into()))?;
    Ok(network)
}

fn task(metadata: &Metadata, outputs: usize) -> Result<(Objective, Vec<OutputStats>), String> {
    let Some(name) = metadata.get(Objective::METADATA_KEY) else {
        return Ok(Default::default());
    };
    let objective =
        Objective::named(name).ok_or_else(|| format!("has the unknown task `{name}`"))?;
    let stats = metadata.get(OutputStats::METADATA_KEY);
    let stats = stats.and_then(|json| serde_json::from_str(json).ok());
    let stats: Vec<OutputStats> = stats.unwrap_or_default();
    if stats.len() != objective.target_count(outputs) {
        return Err("does not describe its outputs: it was not written by a training run".into());
    }
    Ok((objective, stats))
}

/// Returns the class centroids from the metadata, scaled to unit length, or `None` if the file has none.
fn centroids(metadata: &Metadata, classes: i64) -> Option<Tensor> {
    let bytes = BASE64.decode(metadata.get("known")?.as_bytes()).ok()?;
    let signed: Vec<i8> = bytes.into_iter().map(|byte| byte as i8).collect();
    let rows = Tensor::from_slice(&signed).f_view([classes, -1]).ok()?;
    Some(l2_normalize(&rows.to_kind(Kind::Float)))
}

/// Scales each row to unit L2 norm.
pub(super) fn l2_normalize(rows: &Tensor) -> Tensor {
    rows / rows.norm_scalaropt_dim(2, [1], true).clamp_min(1e-12)
}

fn metadata(bytes: &[u8]) -> Option<Metadata> {
    let (_, header) = SafeTensors::read_metadata(bytes).ok()?;
    header.metadata().clone()
}

/// Returns the architecture that the metadata holds or names. Older files name none and use the default.
fn network(metadata: &Metadata) -> Result<Model, String> {
    if let Some(json) = metadata.get(models::graph::METADATA_KEY) {
        return Model::import(json);
    }
    let name = metadata.get("model");
    name.map_or(Ok(Model::default()), |name| {
        Model::named(name).ok_or_else(|| format!("has the unknown model `{name}`"))
    })
}

/// Returns the class names and the preprocessing from the metadata.
fn described(metadata: &Metadata) -> Result<(Vec<String>, Transform), String> {
    let word = |key: &str| metadata.get(key).map(String::as_str);
    let classes = word("classes").and_then(|names| serde_json::from_str(names).ok());
    let classes: Vec<String> =
        classes.ok_or("lists no classes in its metadata: it was not written by a training run")?;
    word("image_size").ok_or("has no image_size")?;
    let preprocessing = Preprocessing::from_metadata(|key| metadata.get(key))
        .map_err(|UnknownValue { key, value }| format!("has the unknown {key} `{value}`"))?;
    if classes.is_empty() {
        return Err("lists no classes".to_owned());
    }
    Ok((classes, Transform::plain(preprocessing)))
}

#[cfg(test)]
mod tests {
    use models::preprocessing::Resize;

    use super::*;

    fn of(entries: &[(&str, &str)]) -> Result<(Vec<String>, Transform), String> {
        let entries = entries.iter().map(|&(k, v)| (k.into(), v.into()));
        described(&entries.collect())
    }

    #[test]
    fn a_file_describes_its_classes_and_images() {
        let classes = ("classes", r#"["a","b c"]"#);
        let (names, transform) = of(&[classes, ("image_size", "64")]).unwrap();
        assert_eq!(names, ["a", "b c"]);
        assert_eq!(transform, Transform::squash(64));
        let letterboxed = [classes, ("image_size", "32"), ("resize", "letterbox")];
        assert_eq!(
            of(&letterboxed).unwrap().1.preprocessing.resize,
            Resize::Letterbox
        );
        for (entries, reason) in [
            (&[("image_size", "64")][..], "no classes"),
            (&[("classes", "[]"), ("image_size", "64")], "no classes"),
            (&[classes], "no image_size"),
            (&[classes, ("image_size", "0")], "unknown image_size"),
            (
                &[classes, ("image_size", "9"), ("resize", "x")],
                "resize `x`",
            ),
        ] {
            let error = of(entries).unwrap_err();
            assert!(error.contains(reason), "{error}");
        }
    }
}
