//! `coordinator settings`: merges the sources of settings for other programs, such as the Python package.

use std::path::PathBuf;

use coordinator_config::{Asked, Sources};
use coordinator_job::exit::Failure;
use coordinator_job::output::print;
use coordinator_job::request::corrections;

#[derive(Debug, Clone, clap::Args)]
#[command(next_help_heading = "Run")]
pub struct SettingsArgs {
    /// TOML file with settings, as for `train`
    #[arg(long, value_name = "FILE", env = "FINETUNE_CONFIG")]
    pub config: Option<PathBuf>,

    /// Unless a source sets run-dir, create a new run's empty directory, and print it as `reserved`
    #[arg(long)]
    pub reserve: bool,

    #[command(flatten)]
    pub settings: Asked,
}

impl SettingsArgs {
    pub fn run(mut self) -> Result<(), Failure> {
        let file = corrections::config_of(self.config, &mut self.settings, &Asked::default());
        let given = Sources::new(file.clone(), self.settings).merged()?;
        let mut values = given.texts();
        if let Some(file) = file {
            values.insert("config".to_owned(), file.display().to_string());
        }
        if self.reserve && given.run_dir.is_none() {
            let directory = rundir::claim(given.default_run_dir().as_ref())?;
            values.insert("reserved".to_owned(), directory.display().to_string());
        }
        print(&format!("{}\n", serde_json::json!(values)))
    }
}
