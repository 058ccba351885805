//! `coordinator ensemble`: combines the best candidates of a study into the model with which its run predicts.

use std::path::PathBuf;

use coordinator_config::MAX_ENSEMBLE;
use coordinator_job::exit::Failure;
use coordinator_job::inference::workers::WorkerArgs;
use coordinator_job::output::{Output, print};
use coordinator_job::stages::{ensemble, test};
use coordinator_job::stored::find::{self, Needs};
use coordinator_job::stored::run_change::OwnedRun;

#[derive(Debug, Clone, clap::Args)]
#[command(after_help = AFTER_HELP)]
pub struct EnsembleArgs {
    /// Run directory of a sweep or of --recipe auto, or `latest`
    #[arg(value_name = "RUN")]
    pub run: PathBuf,
    /// Most candidates to combine. 1 removes the ensemble [default: 3; after --folds, all folds up to 16]
    #[arg(long, value_name = "K", value_parser = settings::whole::<u32>(1..=MAX_ENSEMBLE))]
    pub size: Option<u32>,
    #[command(flatten)]
    pub workers: WorkerArgs,
}

const AFTER_HELP: &str = "\
The ensemble starts with the winner, and takes further candidates for as long as they lower the validation loss. \
predict, evaluate and the ONNX export then use it, and the run's test figures are those of the ensemble. \
best.safetensors stays the winner alone.

After a sweep with --folds, the ensemble joins the folds of the winning configuration, and only a test set can score it.

Examples:
  coordinator ensemble latest --size 4
  coordinator ensemble latest --size 1";

impl EnsembleArgs {
    pub fn run(self, output: &Output) -> Result<(), Failure> {
        output.start_log()?;
        let run = OwnedRun::take(&find::existing(&self.run, Needs::Weights)?)?;
        let result = ensemble::run(&run, self.size, &self.workers, output)?;
        print(&format!("{result}\n"))?;
        let tested = test::run(&run, &self.workers, output)?;
        tested.map_or(Ok(()), |result| print(&format!("{result}\n")))
    }
}
