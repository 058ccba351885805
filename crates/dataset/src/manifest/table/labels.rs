//! Cleans the labels of a list's rows, and notes those that are probably not classes.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use input::class_name::whole_number;
use input::text::{excerpt, printable};
use protocol::warning::{Warning, WarningKind};

use super::columns::Columns;
use super::numbers::number;
use super::rows::{Name, Names, Row};
use super::{Labels, LineError};
use crate::manifest::error::{counted, few};
use crate::manifest::names::{folder_and_name, means_no_label};
use crate::manifest::notes::Note;
use crate::manifest::spelling::{Spellings, alike};
use crate::manifest::{ListReading, ListingRequest, Purpose, trains};

pub(crate) const ONE_LABEL: &str = "give --task multi-label, or keep one label per image";

pub(crate) fn single_labels(rows: &[Row]) -> Result<(), LineError> {
    let mut several = rows.iter().filter(|row| row.has_several_labels);
    let Some(first) = several.next() else {
        return Ok(());
    };
    let what = format!(
        "`{}` has several labels ({}), which is so in {}; {ONE_LABEL}, leave such images out with --exclude, \
         or choose one column with --label-column",
        excerpt(&first.path),
        excerpt(&first.label),
        counted(&(several.count() + 1), "row")
    );
    Err((first.line, what))
}

pub(crate) fn distinct(rows: &[Row]) -> BTreeSet<&str> {
    // Collecting would first copy and sort the labels of all rows.
    let mut labels = BTreeSet::new();
    labels.extend(rows.iter().map(|row| row.label.as_str()));
    labels
}

/// Gives the Unicode forms of each label and of each group one spelling.
pub(crate) fn unify_forms(rows: &mut [Row], request: &ListingRequest) {
    let labels = Spellings::of(rows.iter().map(|row| &*row.label), request);
    let groups = Spellings::of(rows.iter().filter_map(|row| row.group.as_deref()), request);
    for row in rows {
        let spelled = |all: &Spellings, name: &Name| all.get(name).unwrap_or(name).clone();
        row.label = spelled(&labels, &row.label);
        row.group = row.group.as_ref().map(|group| spelled(&groups, group));
    }
}

/// Removes the rows with an empty label, or with one such as -1 that only validation and test rows have. Returns
/// a note about them. Unless the labels `are_verbatim`, a training row's `-1` also covers `-1.0`.
pub(crate) fn leave_out_unlabelled(rows: &mut Vec<Row>, are_verbatim: bool) -> Option<Note> {
    let trained = rows.iter().filter(|row| trains(row.part));
    let mut trained: HashSet<&str> = trained.map(|row| row.label.as_str()).collect();
    if !are_verbatim && trained.contains("-1") {
        trained.insert("-1.0");
    }
    let mut missing: HashSet<&str> = rows.iter().map(|row| row.label.as_str()).collect();
    missing.retain(|label| label.is_empty() || !trained.contains(label) && means_no_label(label));
    let missing: HashSet<String> = missing.into_iter().map(str::to_owned).collect();
    let first = rows.iter().find(|row| missing.contains(&*row.label))?;
    let example = match first.label.as_str() {
        "" => excerpt(&first.path),
        label => format!("{}, which is labelled {label}", excerpt(&first.path)),
    };
    let before = rows.len();
    let training_rows = |rows: &[Row]| rows.iter().filter(|row| trains(row.part)).count();
    let training = training_rows(rows);
    rows.retain(|row| !missing.contains(&*row.label));
    let skipped = counted(&(before - rows.len()), "row");
    let cause = printable(&format!(
        "skipped {skipped} without a label, such as {example}"
    ));
    let remedy = "label them, or remove them from the list";
    let warning = Warning::new(WarningKind::UnlabelledRows, cause, remedy)
        .with_share(training - training_rows(rows), training.max(1));
    // The test rows of a competition have no labels, and a few gaps are usual.
    Some(match warning.is_minor() {
        true => warning.cause.into(),
        false => warning.into(),
    })
}

/// Replaces a label such as `1.0` by `1`, because pandas writes it for a column of integers with gaps. That happens
/// only if both occur in three cases: beside labels such as `1.5`, in a column of floats unless it `had_gaps`, and if
/// the labels `are_verbatim`. Returns a note about such pairs.
pub(crate) fn merge_numbers(
    rows: &mut [Row],
    had_gaps: bool,
    are_verbatim: bool,
) -> Option<String> {
    let labels = distinct(rows);
    let is_integer = |label: &&str| {
        whole_number(label).is_some() || label.parse::<i64>().is_ok() || means_no_label(label)
    };
    let are_floats = !had_gaps && labels.iter().all(|label| label.ends_with(".0"));
    let renames_all = !are_verbatim && !are_floats && labels.iter().all(is_integer);
    let whole = |label: &&str| {
        let whole = whole_number(label)?;
        (renames_all || labels.contains(whole.as_str()))
            .then(|| ((*label).to_owned(), whole.into()))
    };
    let pairs: BTreeMap<String, Name> = labels.iter().filter_map(whole).collect();
    let merged = pairs
        .iter()
        .filter(|(_, short)| labels.contains(short.as_str()));
    let merged = Vec::from_iter(merged.map(|(long, short)| format!("{short} and {long}")));
    for row in rows {
        if let Some(whole) = pairs.get(&*row.label) {
            row.label.clone_from(whole);
        }
    }
    (!merged.is_empty()).then(|| {
        format!(
            "labels that are the same number are one class: {}",
            few(&merged)
        )
    })
}

/// Lists the labels such as `cat|dog` or `['cat', 'dog']`, if there are any.
pub(crate) fn combinations(classes: &[String]) -> Option<String> {
    let names: HashSet<&str> = classes.iter().map(String::as_str).collect();
    let is_class = |part: &&str| names.contains(part);
    let combines = |class: &&String| {
        let parts = |separators: &[char]| {
            let parts = class.split(separators).map(str::trim);
            Vec::from_iter(parts.filter(|part| !part.is_empty()))
        };
        let all_are_classes = |parts: Vec<&str>| parts.len() > 1 && parts.iter().all(is_class);
        let listed = parts(&['|', ';']);
        class.starts_with('[') && class.contains(',')
            || listed.len() > 1 && listed.iter().any(is_class)
            || all_are_classes(parts(&[',', '+']))
            || all_are_classes(parts(&[' ']))
    };
    let found = Vec::from_iter(
        classes
            .iter()
            .filter(combines)
            .map(|class| format!("`{class}`")),
    );
    (!found.is_empty()).then(|| printable(&few(&found)))
}

/// The number of rows from which it is suspect that few of them share a label.
const MANY: usize = 10;

/// Returns what is wrong with a table whose labels are missing or ambiguous.
pub(crate) fn flaw(
    columns: &Columns,
    reading: &ListReading,
    rows: &[Row],
    purpose: Purpose,
) -> Option<String> {
    match &columns.labels {
        Labels::Missing(what) | Labels::Unclear(what) => Some(what.clone()),
        _ => (purpose == Purpose::Training && are_ids(columns, rows)).then(|| {
            let folders = rows.iter().map(|row| folder_and_name(&row.path).0);
            let hint = if (2..rows.len()).contains(&folders.collect::<HashSet<_>>().len()) {
                ", or give --classes-from leaf-folders to label each image by its folder"
            } else if rows.iter().all(|row| number(&row.label).is_some()) {
                ", or give --task regression to predict its numbers"
            } else {
                ""
            };
            format!(
                "the list has no column of labels, as the column `{}` has another value in each row: add a \
                 column `label`{hint}",
                excerpt(&reading.label_columns.concat())
            )
        }),
    }
}

/// Whether the label column is a guess, and each of many rows has its own label, as with ids or captions.
pub(crate) fn are_ids(columns: &Columns, rows: &[Row]) -> bool {
    let mut seen = HashSet::new();
    columns.is_guessed
        && matches!(columns.labels, Labels::Column(_))
        && rows.len() >= MANY
        && rows
            .iter()
            .all(|row| !row.label.is_empty() && seen.insert(&row.label))
}

/// Returns the word without letters and digits with which all names start, as in `| cat` and `| dog`.
fn leading_mark(names: &[String]) -> Option<&str> {
    let mut firsts = names.iter().map(|name| Some(name.split_once(' ')?.0));
    let mark = firsts.next()??;
    (!mark.contains(char::is_alphanumeric) && firsts.all(|first| first == Some(mark)))
        .then_some(mark)
}

/// Returns notes about classes that look alike, combine others, or have so few images that they may be ids.
pub(crate) fn class_notes(names: &[String], rows: usize, purpose: Purpose) -> Vec<Warning> {
    let (mut notes, classes) = (Vec::from_iter(alike(names)), names.len());
    notes.extend(combinations(names).map(|found| {
        Warning::new(
            WarningKind::SuspectLabels,
            format!("labels that combine several classes: {found}"),
            "without --task multi-label, each combination is a class of its own",
        )
    }));
    notes.extend(leading_mark(names).map(|mark| {
        Warning::new(
            WarningKind::SuspectLabels,
            printable(&format!(
                "all classes start with `{}`, which seems to separate the cells",
                excerpt(mark)
            )),
            "separate them by commas or tabs",
        )
    }));
    if purpose == Purpose::Training && classes >= MANY && rows <= 3 * classes {
        let cause = format!("the list has {classes} classes for {rows} images");
        let remedy =
            "if its labels are ids or measurements, name another column with --label-column";
        notes.push(Warning::new(WarningKind::SuspectLabels, cause, remedy).with_count(classes));
    }
    notes
}

/// Takes a group such as `NA` as no group, and `1.0` as `1`. Returns a note about the former.
pub(crate) fn clean_groups(rows: &mut [Row]) -> Option<String> {
    let (mut marks, mut count, mut names) = (BTreeSet::new(), 0, Names::default());
    for row in rows {
        if let Some(mark) = row.group.take_if(|group| means_no_label(group)) {
            marks.insert(Name::unwrap_or_clone(mark));
            count += 1;
        }
        if let Some(group) = &mut row.group
            && let Some(whole) = whole_number(group)
        {
            *group = names.shared(whole);
        }
    }
    (count > 0).then(|| {
        printable(&format!(
            "the group is missing ({}) in {}; each is a group of its own",
            few(&Vec::from_iter(marks)),
            counted(&count, "row")
        ))
    })
}
