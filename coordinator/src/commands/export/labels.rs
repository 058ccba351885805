//! `coordinator export --format csv`: writes the images of a run as a list, with their corrected labels and their sets.

use std::collections::BTreeMap;
use std::collections::HashMap;
use std::path::{Path, PathBuf};

use coordinator_config::RunConfig;
use coordinator_core::warning::{Warning, WarningKind};
use coordinator_core::words::count;
use coordinator_job::error;
use coordinator_job::exit::Failure;
use coordinator_job::inference::workers::print_warnings;
use coordinator_job::output::{print, printable_path};
use coordinator_job::stored::run_data::RunData;
use dataset::manifest::annotations::Label;
use dataset::manifest::{Layout, Manifest, Part};
use input::text::{printable, quoted};
use rundir::{CONFIG, Destination, StoredRun, write_output};
use scoring::Objective;

use crate::rows::list::{self, Column};

pub(super) fn export(run: &Path, output: &Path, force: bool) -> Result<(), Failure> {
    let data = RunData::of(&StoredRun::read(run)?, None)?;
    if data.gone > 0 {
        return Err(error::data(format!(
            "{} of the run cannot be found in {}: restore the files",
            count(data.gone, "image"),
            printable_path(&data.source.data)
        )));
    }
    let objective = data.source.layout.objective();
    let manifest = &data.manifest;
    let text = list::csv(manifest, objective, &further_columns(manifest)).map_err(error::data)?;
    let destination = Destination::at(output);
    destination.protect(&run.join(CONFIG));
    destination.protect_listed(manifest);
    write_output(output, &text, force)?;

    let images = count(manifest.files.len(), "image");
    let mut summary = format!(
        "{}: {images} with their labels and sets\n",
        printable_path(output)
    );
    if !data.unused.is_empty() {
        let unused = count(data.unused.len(), "image");
        summary += &format!("it lacks {unused} that the run has neither trained on nor scored\n");
    }
    match faithful_layout(output, manifest, objective) {
        Some(layout) => {
            summary += &format!(
                "to train on it:\n  {}\n",
                printable(&command(output, &layout))
            );
        }
        None => print_warnings(&[Warning::new(
            WarningKind::SuspectLabels,
            "--data does not read this list as the same data, because a name has a special meaning in lists",
            "`coordinator check --data FILE` shows how it is read; rename such a file, class, label or target",
        )]),
    }
    print(&summary)
}

/// Returns the column `split`, and `group` if the images have groups.
fn further_columns(manifest: &Manifest) -> Vec<Column> {
    let files = &manifest.files;
    let sets = files.iter().map(|file| match file.part {
        Part::Validation => "validation".to_owned(),
        Part::Test => "test".to_owned(),
        Part::Train | Part::Any => "train".to_owned(),
    });
    let mut columns = vec![("split", sets.collect())];
    if files.iter().any(|file| file.group.is_some()) {
        let mut numbers = HashMap::new();
        let groups = files.iter().map(|file| {
            let next = numbers.len();
            Some(numbers.entry(file.group?).or_insert(next).to_string())
        });
        columns.push(("group", groups.map(Option::unwrap_or_default).collect()));
    }
    columns
}

/// Returns the fewest settings with which `--data` finds the images, labels and sets of `manifest` in the list `file`.
fn faithful_layout(file: &Path, manifest: &Manifest, objective: Objective) -> Option<Layout> {
    let detected = Layout {
        task: Some(objective),
        ..Layout::default()
    };
    // Numbers name the columns whatever their headings are.
    let columns = 2..2 + objective.targets(&manifest.classes).len().max(1);
    let columns: Vec<String> = columns.map(|column| column.to_string()).collect();
    let named = Layout {
        label_column: Some(columns.join(",")),
        ..detected.clone()
    };
    let with_paths = Layout {
        path_column: Some("1".to_owned()),
        ..named.clone()
    };
    let expected = rows(manifest, objective);
    [detected, named, with_paths].into_iter().find(|layout| {
        let read = RunConfig::source_at(file, layout.clone()).read();
        read.is_ok_and(|read| rows(&read, objective) == expected)
    })
}

/// Returns the label and the set of each image.
fn rows(manifest: &Manifest, objective: Objective) -> BTreeMap<Option<PathBuf>, (Label, Part)> {
    let rows = manifest.files.iter().zip(0..).map(|(file, at)| {
        let label = Label::new(objective, &manifest.classes, file.label, &file.targets);
        (list::location(manifest, at).ok(), (label, file.part))
    });
    rows.collect()
}

fn command(file: &Path, layout: &Layout) -> String {
    let mut command = format!(
        "coordinator train --data {}",
        quoted(&file.to_string_lossy())
    );
    if !layout.objective().has_classes() {
        command += &format!(" --task {}", layout.objective().name());
    }
    for (flag, columns) in [
        ("--path-column", &layout.path_column),
        ("--label-column", &layout.label_column),
    ] {
        if let Some(columns) = columns {
            command += &format!(" {flag} {columns}");
        }
    }
    command
}
