//! The arguments of `coordinator train` and `coordinator sweep`: where the settings come from, and whether a run is resumed.

use std::path::PathBuf;
use std::time::Duration;

use clap::builder::BoolishValueParser;
use settings::whole;

use super::sweep::{Sweep, Varied};
use super::values::seconds;
use super::{Asked, Sources};

/// The most members of an ensemble.
pub const MAX_ENSEMBLE: u64 = 16;

#[derive(Debug, Clone, clap::Args)]
#[command(next_help_heading = "Run")]
pub struct TrainArgs {
    /// TOML file with settings. An earlier run's config.toml repeats that run
    #[arg(long, value_name = "FILE", env = "FINETUNE_CONFIG")]
    pub config: Option<PathBuf>,

    /// Resume the run in DIR (`latest`: the newest run in runs/ that started training)
    ///
    /// To continue a completed run, raise --epochs or --patience. To continue after a non-finite loss, change
    /// --lr
    #[arg(long, value_name = "DIR", conflicts_with_all = ["config", "run_dir"])]
    pub resume: Option<PathBuf>,

    /// Resume the run in --run-dir if it exists, otherwise start it there. For supervisors that restart the same
    /// command, such as Kubernetes. Other data or settings are refused
    #[arg(
        long,
        env = "FINETUNE_RESUME_IF_EXISTS",
        value_parser = BoolishValueParser::new(),
        conflicts_with = "resume"
    )]
    pub resume_if_exists: bool,

    /// How long to retry uploading the results to an unavailable bucket. It also limits the wait for a slow MLflow
    /// server
    #[arg(long, value_name = "SECONDS", default_value = "600", value_parser = seconds(0..=u32::MAX.into()))]
    pub upload_timeout: Duration,

    /// At the end, print the results and the settings as one line of JSON. All other output goes to standard error
    #[arg(long)]
    pub json: bool,

    /// Only cross-validate a linear probe in K folds, for data that is too small to split. Prints the accuracy, and
    /// writes no run directory
    #[arg(
        long,
        value_name = "K",
        value_parser = whole::<u32>(2..=100),
        conflicts_with_all = ["resume", "resume_if_exists", "run_dir"]
    )]
    pub folds: Option<u32>,

    /// After a sweep or --recipe auto, combine up to K candidates into an ensemble, as `coordinator ensemble` does
    ///
    /// After a sweep with --folds, it joins up to K folds of the winner. It needs the worker program and the images on
    /// the coordinator's machine
    #[arg(long, value_name = "K", value_parser = whole::<u32>(2..=MAX_ENSEMBLE), conflicts_with = "folds")]
    pub ensemble: Option<u32>,
    #[command(flatten)]
    pub settings: Asked,
    /// The grid of `coordinator sweep`.
    #[arg(skip)]
    pub sweep: Option<Sweep>,
}

impl TrainArgs {
    pub fn sources(&self) -> Sources {
        Sources::new(self.config.clone(), self.settings.clone())
    }
}

#[derive(Debug, Clone, clap::Args)]
#[command(mut_arg("folds", |folds| folds.help(FOLDS).conflicts_with(clap::builder::Resettable::Reset).help_heading(None)))]
#[command(mut_arg("ensemble", |ensemble| ensemble.conflicts_with(clap::builder::Resettable::Reset)))]
pub struct SweepArgs {
    /// A setting and its values, such as lr=1e-4,1e-3. Repeat it to train every combination
    ///
    /// If the values contain commas, separate them by semicolons: --vary 'freeze=none;stem,layer1'
    #[arg(long, value_name = "SETTING=VALUES")]
    pub vary: Vec<Varied>,
    #[command(flatten)]
    pub train: TrainArgs,
}

const FOLDS: &str = "Cross-validate each configuration in K folds of the training and validation images. The winner's \
    out-of-fold predictions are pooled. It needs no --vary";

impl From<SweepArgs> for TrainArgs {
    fn from(SweepArgs { vary, mut train }: SweepArgs) -> Self {
        let folds = train.folds.take().map_or(1, |folds| folds as usize);
        let sweep = Some(Sweep {
            varied: vary,
            folds,
        });
        Self { sweep, ..train }
    }
}
