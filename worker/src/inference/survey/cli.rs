//! The flags of `worker survey`.

use clap::Parser;
use models::Model;
use protocol::Objective;
use settings::preprocessing::Preprocessing;

use crate::inference::cli::{ComputeArgs, parse_model};

/// Finds wrong labels, duplicates and outliers in a data set. `coordinator check --images` starts this
/// command.
#[derive(Debug, Parser)]
#[command(name = "worker survey", version)]
pub struct SurveyArgs {
    /// Pretrained weights, in the form that --pretrained takes. Without them, only duplicates are found
    #[arg(long, value_name = "PATH")]
    pub weights: Option<String>,

    /// Architecture that the weights belong to: a name, or the JSON file of an exported model
    #[arg(long, value_name = "NAME|FILE", default_value = "resnet18", value_parser = parse_model)]
    pub model: Model,

    /// What the probe predicts
    #[arg(long, default_value_t, value_parser = |name: &str| Objective::named(name).ok_or("unknown task"))]
    pub task: Objective,

    /// Number of labels or numeric targets
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..), default_value_t = 1)]
    pub outputs: u32,

    /// Number of cross-validation folds
    #[arg(long, value_name = "K", value_parser = clap::value_parser!(u32).range(2..=100), default_value_t = 5)]
    pub folds: u32,

    /// Seed of the assignment of images to folds
    #[arg(long, value_name = "N", default_value_t = 0)]
    pub seed: u64,

    /// Predict as if all classes were equally frequent
    #[arg(long)]
    pub balanced: bool,

    /// Do not fit the classifier that finds images in the wrong class
    #[arg(long)]
    pub skip_label_errors: bool,

    /// Number of findings of each kind to include thumbnails for
    #[arg(long, value_name = "N", default_value_t = 0)]
    pub pictures: usize,

    /// Side length of the thumbnails, in pixels
    #[arg(long, value_name = "PIXELS", value_parser = clap::value_parser!(u32).range(1..=1024), default_value_t = 160)]
    pub thumbnails: u32,

    /// A hyperparameter of training. The picture of the model's inputs follows those of augmentation
    #[arg(long, value_name = "NAME=VALUE", value_parser = |pair: &str| pair.split_once('=').map(|(name, value)| (name.to_owned(), value.to_owned())).ok_or("it has no value"))]
    pub training: Vec<(String, String)>,

    #[command(flatten)]
    pub compute: ComputeArgs,

    #[command(flatten)]
    pub preprocessing: Preprocessing,
}
