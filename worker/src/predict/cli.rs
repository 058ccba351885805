//! The flags of `worker predict`.

use std::path::PathBuf;

use clap::{Parser, ValueEnum};
use tch::Device;

use super::PredictError;
use crate::trainer::choose_device;
use crate::trainer::setup::DeviceChoice;

/// Classifies images with the best weights of a run. `coordinator predict` starts this command.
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

    /// Device to run on
    #[arg(long, value_enum, default_value_t = Choice::Auto)]
    pub device: Choice,

    /// Number of CPU threads
    #[arg(long, value_name = "N", default_value_t = 1)]
    pub threads: u32,
}

/// The value of `--device` for `worker predict` and `worker survey`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Choice {
    /// The first visible GPU, or the CPU if there is none
    Auto,
    /// The CPU
    Cpu,
    /// The first visible GPU
    Cuda,
}

impl Choice {
    /// Selects the device and sets the number of CPU threads.
    pub(crate) fn find(self, threads: u32) -> Result<Device, PredictError> {
        let choice = match self {
            Self::Auto => DeviceChoice::Auto,
            Self::Cpu => DeviceChoice::Cpu,
            Self::Cuda => DeviceChoice::Cuda,
        };
        choose_device(choice, threads).map_err(|error| PredictError::Device(error.to_string()))
    }
}
