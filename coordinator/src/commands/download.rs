//! `coordinator download`: copies a run from its bucket to this machine.

use clap::ValueEnum;
use coordinator_config::RunConfig;
use coordinator_job::exit::Failure;
use coordinator_job::output::print;
use coordinator_job::stored::{find, remote};
use mirror::read::{self, Part};

#[derive(Debug, Clone, Copy, ValueEnum)]
pub enum Files {
    /// The whole run directory
    All,
    /// All but the checkpoints and the logs
    Results,
    /// The settings, the metrics and the split. The best weights have only their metadata
    Records,
}

#[derive(Debug, Clone, clap::Args)]
pub struct DownloadArgs {
    /// The run, such as s3://BUCKET/runs/a
    #[arg(value_name = "URL")]
    pub run: String,

    /// The files to download
    #[arg(long, value_enum, default_value = "all")]
    pub files: Files,
}

impl DownloadArgs {
    pub fn run(self) -> Result<(), Failure> {
        let part = match self.files {
            Files::All => Part::All,
            Files::Results => Part::Weights,
            Files::Records => Part::Records,
        };
        let run = read::run(
            &remote::required_url(&self.run)?,
            &RunConfig::cache_dir(),
            part,
        )?;
        find::warn_about_damage(&run);
        print(&format!("{}\n", run.directory.display()))
    }
}
