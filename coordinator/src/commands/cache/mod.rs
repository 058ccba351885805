//! `coordinator cache`: lists what the programs keep on disk between runs, and removes it.
//!
//! `inventory` finds the entries, `users` whether a process needs them, and `examine` what would be lost with one.
//! `decision` says what happens to each, and performs no I/O. `job` treats the checkpoints of a finished study instead.

mod decision;
mod examine;
mod inventory;
mod job;
mod text;
mod users;

use std::path::{Path, PathBuf};

use coordinator_job::exit::Failure;
use coordinator_job::exit_code::ExitCode;
use decision::{Action, Disposition, Reason, decide};
use inventory::{Entry, Form, Places};
use rundir::surplus::JobSize;
use text::Row;
pub use users::{hold, hold_across_exec};

use coordinator_job::output::print;

#[derive(Debug, Clone, clap::Args)]
pub struct CacheArgs {
    /// What to do. Files in use, results awaiting upload, and your own files are never removed
    #[arg(value_enum, default_value = "list")]
    action: Action,

    /// Act on the candidates' checkpoints in this finished sweep or auto run (or `latest`) instead of the cache
    #[arg(long, value_name = "RUN")]
    run: Option<PathBuf>,

    /// With `prune --run`, shrink any finished run to its model and its results. It then cannot be resumed
    #[arg(long, requires = "run")]
    model_only: bool,

    /// Only show what `prune` or `clean` would remove
    #[arg(long)]
    dry_run: bool,
}

impl CacheArgs {
    pub fn run(self) -> Result<(), Failure> {
        if let Some(name) = &self.run {
            return self.treat_job(&job::find(name)?);
        }
        let places = Places::of_process();
        if self.action == Action::List {
            let rows = places.entries().into_iter();
            let rows = Vec::from_iter(rows.map(|entry| row(&entry, Disposition::Listed)));
            let jobs = text::jobs(&job::with_surplus());
            return print(&(text::listing(&places.caches(), &rows) + &jobs));
        }
        let _exclusive = match users::exclude(&places) {
            // A dry run need not delay the commands that start meanwhile.
            Ok(locks) => (!self.dry_run).then_some(locks),
            Err(reason) => return print(&text::refusal(&reason)),
        };
        let rows = Vec::from_iter(places.entries().iter().map(|entry| self.treat(entry)));
        self.report(&rows, None)
    }

    fn treat_job(&self, root: &Path) -> Result<(), Failure> {
        if self.model_only {
            if self.action == Action::List {
                return Err(Failure::usage(
                    "--model-only removes files: use `coordinator cache prune`".to_owned(),
                ));
            }
            let rows = job::shrink(root, self.dry_run)?;
            self.report(&rows, Some(root))?;
            return print(text::AFTER_SHRINKING);
        }
        let rows = job::treat(root, self.action, self.dry_run)?;
        match self.action {
            Action::List => print(&text::job_listing(root, JobSize::of(root).total, &rows)),
            _ if rows.is_empty() => {
                self.report(&rows, Some(root))?;
                print(text::NOTHING_PRUNED)
            }
            _ => self.report(&rows, Some(root)),
        }
    }

    /// Prints what has happened to the `rows` of the cache or of a `job`, and fails if a removal has.
    fn report(&self, rows: &[Row], job: Option<&Path>) -> Result<(), Failure> {
        print(&text::outcome(rows, self.dry_run, job))?;
        let has_failed =
            |row: &&Row| matches!(row.disposition, Disposition::Keep(Reason::Unremovable(_)));
        rows.iter().find(has_failed).map_or(Ok(()), |row| {
            let remedy = job.map_or("check its permissions", |_| "the list has the reason");
            let message = format!("cannot remove {}; {remedy}", row.name);
            Err(Failure::new(ExitCode::Output, message))
        })
    }

    /// Decides about `entry`, and removes it under its lock.
    fn treat(&self, entry: &Entry) -> Row {
        let mut lock = None;
        let disposition = decide(self.action, entry.kind, || {
            // Commands of other users take this lock too.
            if let Form::Copy(copy) = &entry.form {
                lock = users::lock(&copy.lock_file())?;
            }
            examine::check(entry)
        });
        let mut row = row(entry, disposition);
        if row.disposition == Disposition::Remove
            && !self.dry_run
            && let Err(error) = entry.remove()
        {
            row.disposition = Disposition::Keep(Reason::Unremovable(error.to_string()));
        }
        drop(lock);
        row
    }
}

fn row(entry: &Entry, disposition: Disposition) -> Row {
    Row {
        section: entry.kind.section(),
        name: entry.name(),
        bytes: examine::size(entry),
        disposition,
    }
}
