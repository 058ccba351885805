//! Prepares a pretrained model for the commands that compute its features without a run.

mod reading;

use std::ffi::OsString;
use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use coordinator_config::{Asked, AutoWeights, RunConfig, Settings};
use dataset::image_file::ImageFile;
use models::bands::IntensityRange;
use settings::training::BatchNorm;
use tempfile::NamedTempFile;

use crate::error;
use crate::exit::Failure;
use crate::output::Output;
use crate::request::JobRequest;
use crate::weights::weight_check;

/// The settings of training that choose a pretrained model and its input.
#[derive(Clone, Copy)]
pub struct Flags<'a> {
    pub model: Option<&'a str>,
    pub pretrained: Option<&'a str>,
    pub image_size: Option<&'a str>,
    pub bands: Option<&'a str>,
    pub intensity_range: Option<&'a str>,
}

fn parsed<T: FromStr<Err: Display>>(flag: &str, text: Option<&str>) -> Result<Option<T>, Failure> {
    let parse = |text| {
        settings::parse_open(flag, text).map_err(|refused| Failure::usage(refused.to_string()))
    };
    text.map(parse).transpose()
}

impl Flags<'_> {
    pub fn asked(self) -> Result<Asked, Failure> {
        let mut asked = Asked::default();
        asked.training.model = parsed("--model", self.model)?;
        asked.pretrained = parsed("--pretrained", self.pretrained)?;
        asked.preprocessing.image_size = parsed("--image-size", self.image_size)?;
        asked.preprocessing.bands = parsed("--bands", self.bands)?;
        asked.preprocessing.intensity_range = parsed("--intensity-range", self.intensity_range)?;
        Ok(asked)
    }

    /// Resolves the flags of `command` as training does. Returns the settings and the checked weights.
    pub fn resolve(
        self,
        command: &str,
        images: &[ImageFile],
        output: &Output,
    ) -> Result<(RunConfig, PathBuf), Failure> {
        let mut given = self.asked()?;
        // Without any data, the defaults would be those of the demo set.
        given.data = Some("/dev/null".into());
        // Nothing is trained, so no image size is too small for BatchNorm.
        given.training.batch_norm = Some(BatchNorm::Frozen);
        if self.bands.is_none() {
            // An estimated range differs between any two sets of images, and so would the features of one image.
            (given.preprocessing.intensity_range).get_or_insert(IntensityRange::None);
        }
        given.read_variables(std::env::vars_os())?;
        let asked = JobRequest::load(None, None, given.clone())?.config;
        reading::complete(&mut given, &asked.preprocessing, images)?;
        let config = JobRequest::load(None, None, given)?.config;
        let (None, Some(weights)) = (&config.selection, weights(&config, output)?) else {
            return Err(Failure::usage(format!(
                "{command} needs one pretrained model: name it with --model, such as convnext_tiny, or its weights with --pretrained"
            )));
        };
        weight_check::check_backbone(config.training.model, &weights, output)?;
        Ok((config, weights))
    }
}

/// Returns the pretrained weights, if there are any, after downloading them if a run would.
pub fn weights(config: &RunConfig, output: &Output) -> Result<Option<PathBuf>, Failure> {
    let (AutoWeights::Download, Some(file)) = (config.auto_weights, &config.pretrained) else {
        return Ok(config.pretrained.clone());
    };
    let folder = file.parent().unwrap_or(Path::new(""));
    let fetched = fetch::weights(config.training.model, folder, output.is_json());
    fetched.map(Some).map_err(Failure::fetch)
}

/// Adds the model and its preprocessing to a worker's `arguments`. The architecture of an exported model is too long for
/// an argument, so it goes into the returned file, which must outlive the worker.
pub fn add_arguments(
    config: &RunConfig,
    arguments: &mut Vec<OsString>,
) -> Result<Option<NamedTempFile>, Failure> {
    let preprocessing = config.preprocessing.texts().into_iter();
    arguments.extend(preprocessing.map(|(key, text)| format!("--{key}={text}").into()));

    let Some(graph) = config.training.model.graph() else {
        arguments.extend(["--model".into(), config.training.model.name().into()]);
        return Ok(None);
    };
    let failed = |error| error::worker(format!("cannot write a temporary file: {error}"));
    let file = NamedTempFile::new().map_err(failed)?;
    std::fs::write(&file, &graph.json).map_err(failed)?;
    arguments.extend(["--model".into(), file.path().into()]);
    Ok(Some(file))
}
