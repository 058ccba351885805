//! `coordinator man`: generates man pages from the clap definitions.

use std::path::PathBuf;

use clap::Command;
use coordinator_job::error;
use coordinator_job::exit::Failure;
use coordinator_job::output::print;

#[derive(Debug, Clone, clap::Args)]
#[command(after_help = "For example:  coordinator man | man -l -")]
pub struct ManArgs {
    /// Write all man pages to this directory instead
    #[arg(long, short, value_name = "DIR")]
    pub output: Option<PathBuf>,
}

impl ManArgs {
    pub fn run(self, command: Command) -> Result<(), Failure> {
        let Some(folder) = self.output else {
            let mut page = Vec::new();
            let rendered = clap_mangen::Man::new(command).render(&mut page);
            rendered.map_err(Failure::internal)?;
            return print(&String::from_utf8_lossy(&page));
        };
        let written = std::fs::create_dir_all(&folder)
            .and_then(|()| clap_mangen::generate_to(command, &folder));
        written.map_err(|source| error::unwritable(&folder, source).into())
    }
}
