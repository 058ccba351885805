//! `coordinator upload`: sends the results that a run could not write to its bucket.

use std::time::Duration;

use coordinator_config::RunConfig;
use coordinator_job::exit::Failure;
use coordinator_job::exit_code::ExitCode;
use coordinator_job::output::print;
use coordinator_job::stored::remote;
use input::text::printable;
use mirror::{Ending, Intent, Session, WorkingCopy};

const UPLOAD_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug, Clone, clap::Args)]
pub struct UploadArgs {
    /// The run, such as s3://BUCKET/runs/a
    #[arg(value_name = "URL")]
    pub run: String,

    /// Only print the run's local working directory
    #[arg(long)]
    pub dry_run: bool,
}

impl UploadArgs {
    pub async fn run(self) -> Result<ExitCode, Failure> {
        let url = remote::required_url(&self.run)?;
        let copy = WorkingCopy::new(&RunConfig::cache_dir(), &url);
        if self.dry_run {
            print(&format!("{}\n", copy.directory().display()))?;
        } else {
            let say = |line: &str| eprintln!("{}", printable(line));
            let session = Session::start(copy, Intent::Upload, say).await?;
            session.finish(Ending::Upload(UPLOAD_TIMEOUT), say).await?;
            print(&format!("{url} is up to date\n"))?;
        }
        Ok(ExitCode::Success)
    }
}
