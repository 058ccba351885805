//! The output of `coordinator cache`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use coordinator_job::output::printable_path;
use input::text::{printable, quoted};
use report::words::bytes;
use rundir::surplus::JobSize;

use super::decision::{Disposition, Reason, Section};

pub(super) const NOTHING_PRUNED: &str =
    "To remove the checkpoints too, after which the run cannot be resumed, add --model-only.\n";

pub(super) const AFTER_SHRINKING: &str = "\
Without these files, the run still predicts, exports and serves as --pretrained. It cannot be
resumed, and gets no further candidates or ensemble. A later run can be compared with a refitted
linear probe only on a test set.
";

pub(super) struct Row {
    pub(super) section: Section,
    pub(super) name: String,
    pub(super) bytes: u64,
    pub(super) disposition: Disposition,
}

fn title(section: Section) -> &'static str {
    match section {
        Section::Weights => "Weights and exported models",
        Section::Cuda => "CUDA libraries",
        Section::Data => "Images",
        Section::Copies => "Runs and files downloaded from buckets",
        Section::WorkingCopies => "Working copies of runs in buckets",
        Section::Fetched => "Data directory",
        Section::TrainingFiles => "Checkpoints, and the weights of candidates",
        Section::Other => "Other files",
        Section::OlderCheckpoints => "Older checkpoints, which no resume needs",
        Section::CopiedCheckpoints => {
            "Copies of the winner's checkpoint, which a hard link can replace"
        }
        Section::CheckpointsOfLosers => {
            "Last checkpoints of the candidates that lost, which only their resume needs"
        }
    }
}

/// Returns the words that follow "because".
fn because(reason: &Reason) -> String {
    printable(&match reason {
        Reason::Locked(file) => format!("a running command has locked {}", file.display()),
        Reason::NotUploaded { file, url } => format!(
            "the bucket lacks this version of {}; if the run last trained here, `coordinator upload {}` uploads it",
            file.file_name().unwrap_or_default().display(),
            quoted(url)
        ),
        Reason::OnlyInBackup(file) => format!(
            "only this backup has its version of {}; delete it yourself if you do not need it",
            file.file_name().unwrap_or_default().display()
        ),
        Reason::Foreign(file) => format!("you may have added or changed {}", file.display()),
        Reason::OtherChecksum => "it is not known to be the published file of that name".to_owned(),
        Reason::MaybeOwnImages => {
            "it may be your own data set; if a worker downloaded it, repeat the command with FINETUNE_CACHE_DIR=data"
                .to_owned()
        }
        Reason::Fetched => "it may hold your own files; delete it yourself".to_owned(),
        Reason::Link => "it is a symbolic link".to_owned(),
        Reason::Unknown => "it is not known to be a download".to_owned(),
        Reason::Unchecked(error) => format!("a check has failed: {error}"),
        Reason::Unremovable(error) => format!("its removal has failed: {error}"),
    })
}

fn total<'a>(rows: impl IntoIterator<Item = &'a Row>) -> String {
    bytes(rows.into_iter().map(|row| row.bytes).sum())
}

/// Returns the `line` of each row, below the title of its section.
fn sections<'a>(rows: impl IntoIterator<Item = &'a Row>, line: impl Fn(&Row) -> String) -> String {
    let mut sections = BTreeMap::<Section, String>::new();
    for row in rows {
        *sections.entry(row.section).or_default() += &line(row);
    }
    let section = |(section, lines)| format!("{}\n{lines}\n", title(section));
    sections.into_iter().map(section).collect()
}

fn size_and_name(row: &Row) -> String {
    format!("{:>8}  {}\n", bytes(row.bytes), printable(&row.name))
}

pub(super) fn listing(caches: &[PathBuf], rows: &[Row]) -> String {
    let caches = Vec::from_iter(caches.iter().map(printable_path)).join(" and ");
    if rows.is_empty() {
        return format!("Nothing is cached in {caches}.\n");
    }
    let text = sections(rows, |row| format!("  {}", size_and_name(row)));
    format!(
        "{text}The total is {}. The cache is in {caches}.\n",
        total(rows)
    )
}

/// Lists the jobs that have surplus checkpoints.
pub(super) fn jobs(jobs: &[(PathBuf, JobSize)]) -> String {
    if jobs.is_empty() {
        return String::new();
    }
    let line = |(root, size): &(PathBuf, JobSize)| {
        let root = printable_path(root);
        format!(
            "  {:>8}  of {} in {root}\n",
            bytes(size.surplus),
            bytes(size.total)
        )
    };
    format!(
        "\nCheckpoints that finished studies can do without; see `coordinator cache --run RUN`\n{}",
        String::from_iter(jobs.iter().map(line))
    )
}

/// Lists the surplus of the job in `root`, which takes `size` bytes in all.
pub(super) fn job_listing(root: &Path, size: u64, rows: &[Row]) -> String {
    let takes = format!("{} takes {}", printable_path(root), bytes(size));
    if rows.is_empty() {
        return format!("{takes}, and has no checkpoints to spare.\n");
    }
    let text = sections(rows, |row| format!("  {}", size_and_name(row)));
    let command = clean_job(root);
    format!(
        "{text}{takes}, of which `{command}` frees {}.\n",
        total(rows)
    )
}

fn clean_job(root: &Path) -> String {
    format!(
        "coordinator cache clean --run {}",
        quoted(&printable_path(root))
    )
}

pub(super) fn refusal(reason: &Reason) -> String {
    format!("Nothing is removed, because {}.\n", because(reason))
}

/// Shows what `prune` or `clean` has done to the cache, or to the `job` in that directory.
pub(super) fn outcome(rows: &[Row], is_dry_run: bool, job: Option<&Path>) -> String {
    let (removed, kept, summary) = match is_dry_run {
        true => ("remove", "keep", "This would free"),
        false => ("removed", "kept", "This has freed"),
    };
    let (listed, treated): (Vec<_>, Vec<_>) = rows
        .iter()
        .partition(|row| row.disposition == Disposition::Listed);
    let mut text = sections(treated, |row| match &row.disposition {
        Disposition::Keep(reason) => {
            let (line, reason) = (size_and_name(row), because(reason));
            format!("  {kept:<7}  {line}{:21}because {reason}\n", "")
        }
        _ => format!("  {removed:<7}  {}", size_and_name(row)),
    });
    let freed = total(
        rows.iter()
            .filter(|row| row.disposition == Disposition::Remove),
    );
    text += &format!("{summary} {freed}.");
    if !listed.is_empty() {
        let rest = total(listed);
        text += &match job.map(clean_job) {
            Some(command) => format!(
                " The candidates that lost keep {rest} of checkpoints; see `{command} --dry-run`."
            ),
            None => format!(
                " Downloads and other files take {rest}; see `coordinator cache clean --dry-run`."
            ),
        };
    }
    text + "\n"
}
