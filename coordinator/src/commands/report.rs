//! `coordinator report`: writes a run's report as one self-contained HTML file. `Report` holds the content
//! and `html` renders it; only this file writes the result.
//!
//! All content comes from the run directory, so a report needs neither a worker nor the data set. It shows
//! what the run itself measured, and equals the report that a run writes when it ends.

use std::path::PathBuf;

use coordinator_job::error::unwritable;
use coordinator_job::exit::Failure;
use coordinator_job::output::{output_folder, print, printable_path};
use coordinator_job::stored::find::{self, Needs};
use report::facts::Report;
use report::html;
use rundir::{CONFIG, Destination, REPORT, StoredRun, check_output, write_output};

#[derive(Debug, Clone, clap::Args)]
#[command(after_help = AFTER_HELP)]
pub struct ReportArgs {
    /// Run directory, or `latest` for the newest run in runs/
    #[arg(value_name = "RUN")]
    pub run: PathBuf,

    /// Output file [default: report.html in the run directory, which is overwritten]
    #[arg(long, short, value_name = "FILE")]
    pub output: Option<PathBuf>,

    /// Overwrite an existing --output file
    #[arg(long, requires = "output")]
    pub force: bool,
}

const AFTER_HELP: &str = "\
The report contains a summary, the curves, learning rates, per-class metrics, the confusion matrix, \
the worst mistakes, timing, workers, events, settings, and the commands to reproduce the run. Every \
run writes its report when it ends; this command also works for a run that is in progress or was \
killed. The images of the worst mistakes are included only after the run has ended.

Examples:
  coordinator report latest
  coordinator report runs/A --output A.html";

impl ReportArgs {
    pub fn run(self) -> Result<(), Failure> {
        let run = find::existing(&self.run, Needs::Epochs)?;
        let default = output_folder(&self.run, &run).join(REPORT);
        let output = self.output.unwrap_or(default);
        let folder = output.with_file_name(".").canonicalize().ok();
        let is_own = output.ends_with(REPORT) && folder == run.canonicalize().ok();
        if !is_own {
            check_output(&output, self.force)?;
        }
        let report = Report::of(StoredRun::read(&run)?)?.located_at(bucket::cache::origin(&run));
        Destination::at(&output).protect(&run.join(CONFIG));
        let page = html::render(&report);
        match is_own {
            true => atomic_file::write(&output, page.as_bytes())
                .map_err(|source| unwritable(&output, source))?,
            false => write_output(&output, page.as_bytes(), self.force)?,
        }
        print(&format!("report: {}\n", printable_path(output)))
    }
}
