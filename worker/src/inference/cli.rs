//! The flags that several inference commands share.

use std::path::PathBuf;

use clap::Parser;
use models::Model;
use settings::preprocessing::Preprocessing;
use tch::Device;

use super::model::{Trained, pretrained};
use super::pass::{Pass, Reader};
use super::{InferenceError, Result};
use crate::model::Network;
use crate::policy;
use crate::trainer::setup::DeviceChoice;
use crate::trainer::{choose_device, free_gpu_memory};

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

impl EmbedArgs {
    /// Loads the model, and calls `apply` with its network, its reader and, if a run has trained it, its metadata.
    pub(super) fn with_model<T>(
        &self,
        device: Device,
        apply: impl FnOnce(&Network, Reader<'_>, Option<&Trained>) -> Result<T>,
    ) -> Result<T> {
        let Some(model) = self.model else {
            let trained = Trained::read(&self.weights, device)?;
            return apply(&trained.model, trained.reader(), Some(&trained));
        };
        let shape = self.preprocessing.input_shape();
        let network = pretrained(model, shape, &self.weights.to_string_lossy(), device)?;
        apply(&network, Reader::plain(self.preprocessing), None)
    }
}

pub(super) fn parse_model(name: &str) -> Result<Model, String> {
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
    pub(super) fn select_device(&self) -> Result<Device> {
        choose_device(self.device, self.threads)
            .map_err(|error| InferenceError::Device(error.into()))
    }

    /// The models must be loaded, so that the batches get only the memory that they leave.
    pub(super) fn pass<'a>(&self, readers: &'a [Reader<'a>], device: Device) -> Pass<'a> {
        let pixels = readers.iter().map(|reader| reader.transform.size().area());
        Pass {
            readers,
            batch_size: policy::batch_of_command(
                pixels.max().unwrap_or(1),
                free_gpu_memory(device),
            ),
            device,
            threads: self.threads,
        }
    }
}
