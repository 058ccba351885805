//! The flags of `worker predict` and `worker embed`.

use std::path::PathBuf;

use clap::Parser;
use models::Model;
use settings::preprocessing::Preprocessing;
use tch::Device;

use super::predict::PredictError;
use crate::trainer::choose_device;
use crate::trainer::setup::DeviceChoice;

/// Applies the best weights of a run to images. `coordinator predict` starts this command.
#[derive(Debug, Parser)]
#[command(name = "worker predict", version)]
pub struct PredictArgs {
    /// The run's best.safetensors
    #[arg(long, value_name = "FILE")]
    pub weights: PathBuf,

    /// Number of most probable classes to report per image
    #[arg(long, value_name = "N", default_value_t = 5)]
    pub top: usize,

    /// Include a thumbnail of this side length, with its class activation map
    #[arg(long, value_name = "PIXELS", value_parser = clap::value_parser!(u32).range(1..=1024))]
    pub thumbnails: Option<u32>,

    /// Skip temperature scaling and out-of-distribution detection
    #[arg(long)]
    pub uncalibrated: bool,

    /// Report the model's outputs before their activation
    #[arg(long, conflicts_with = "thumbnails")]
    pub raw: bool,

    /// Report the normalised input tensors, channels first, instead of running the model
    #[arg(long, conflicts_with_all = ["raw", "thumbnails"])]
    pub inputs: bool,

    /// Cache directory whose features --raw reuses
    #[arg(long, value_name = "DIR", requires = "raw")]
    pub cache_dir: Option<PathBuf>,

    #[command(flatten)]
    pub compute: ComputeArgs,
}

/// Computes the pooled features of images. `coordinator embed` starts this command.
#[derive(Debug, Parser)]
#[command(name = "worker embed", version)]
pub struct EmbedArgs {
    /// A run's best.safetensors, which states its own preprocessing, or the pretrained weights of --model
    #[arg(long, value_name = "FILE")]
    pub weights: PathBuf,

    /// Architecture of pretrained weights: a name, or the JSON file of an exported model
    #[arg(long, value_name = "NAME|FILE", value_parser = parse_model)]
    pub model: Option<Model>,

    #[command(flatten)]
    pub compute: ComputeArgs,

    #[command(flatten)]
    pub preprocessing: Preprocessing,
}

pub(crate) fn parse_model(name: &str) -> Result<Model, String> {
    let imported =
        || Model::import(&std::fs::read_to_string(name).map_err(|error| error.to_string())?);
    Model::named(name).map_or_else(imported, Ok)
}

#[derive(Debug, clap::Args)]
pub struct ComputeArgs {
    /// Device to run on
    #[arg(long, value_enum, default_value_t = DeviceChoice::Auto)]
    pub device: DeviceChoice,

    /// Number of CPU threads
    #[arg(long, value_name = "N", default_value_t = 1)]
    pub threads: u32,
}

impl ComputeArgs {
    /// Selects the device and sets the number of CPU threads.
    pub(crate) fn select_device(&self) -> Result<Device, PredictError> {
        choose_device(self.device, self.threads)
            .map_err(|error| PredictError::Device(error.to_string()))
    }
}
