//! Merges the rows of all tables of a data set into one row per image, with one numbering of the outputs.

use std::collections::{HashMap, HashSet};
use std::rc::Rc;

use input::class_name;
use input::text::{excerpt, printable};
use protocol::warning::{Warning, WarningKind};
use protocol::{Objective, Targets};

use super::{delimited, extremes, folders};
use crate::manifest::error::counted;
use crate::manifest::exclusion::Exclusion;
use crate::manifest::groups::Numbers;
use crate::manifest::notes::Notes;
use crate::manifest::spelling::{Spellings, alike};
use crate::manifest::table::rows::{Name, Origin, Row, remove_repeated, repeated};
use crate::manifest::table::sidecars::ABSENT;
use crate::manifest::table::{LineError, labels};
use crate::manifest::{ListingRequest, Part};

/// Sets the final `targets` of the rows, and returns the names of the outputs. Labels are sorted, so that they do not
/// depend on the format, whereas numeric targets keep the order of `--label-column`. `place` says where a row is.
pub(in crate::manifest) fn rows(
    rows: &mut Vec<Row>,
    request: &ListingRequest,
    exclusion: &Exclusion,
    place: fn(&Row) -> String,
    notes: &mut Notes,
) -> Result<Vec<String>, LineError> {
    labels::unify_forms(rows, request);
    notes.extend(leave_out_unknown(rows, request.objective()));
    let is_multi_label = request.objective() == Objective::MultiLabel;
    if is_multi_label {
        notes.extend(mask_contradictions(rows, place));
    }
    notes.extend(read_names(rows, request, is_multi_label)?);
    notes.extend(leave_out_unknown(rows, request.objective()));
    let same_table = |one: &Row, other: &Row| Rc::ptr_eq(&one.outputs, &other.outputs);
    let tables = rows.chunk_by(same_table);
    let found = Vec::from_iter(tables.flat_map(|table| table[0].outputs.iter().cloned()));
    let spellings = Spellings::of(&found, request);
    let spelled = |names: &[String]| {
        let mut names = names.to_vec();
        names.iter_mut().for_each(|name| spellings.apply(name));
        if request.is_current() {
            class_name::spell_like(request.known, &mut names);
        }
        names
    };
    let mut found = spelled(&found);
    if is_multi_label {
        found.sort_by_cached_key(|name| (name.parse::<i64>().ok(), name.clone()));
    }
    found.retain(|name| !exclusion.drops_label(name));
    let (mut names, mut seen) = ([request.known, &found].concat(), HashSet::new());
    names.retain(|name| seen.insert(name.clone()));
    let numbers: HashMap<&String, u32> = names.iter().zip(0..).collect();
    let none = Name::default();
    for table in rows.chunk_by_mut(same_table) {
        let own = Vec::from_iter(
            spelled(&table[0].outputs)
                .iter()
                .map(|output| numbers.get(output).copied()),
        );
        // A label that no cell names is absent, but one whose column is missing is not known.
        let are_unknown = table[0].origin == Origin::Columns || !is_multi_label;
        let present: HashSet<&u32> = own.iter().flatten().collect();
        let unknown = (0..names.len() as u32).filter(|at| are_unknown && !present.contains(at));
        let unknown = Vec::from_iter(unknown.map(|at| (at, f32::NAN)));
        let renumbered = |(at, value): (u32, f32)| Some((own[at as usize]?, value));
        for row in table {
            let given = row.targets.iter().filter_map(renumbered);
            row.targets = given.chain(unknown.iter().copied()).collect();
            row.label = none.clone();
        }
    }
    notes.extend(merge_repeated(rows, &names)?);
    if is_multi_label {
        notes.extend(alike(&names).map(|warning| {
            warning.map_text(|text| {
                text.replacen("classes", "labels", 1)
                    .replacen("one class", "one label", 1)
            })
        }));
        notes.extend(labels::combinations(&names).map(|found| {
            let cause = format!("labels that seem to combine several: {found}");
            Warning::new(
                WarningKind::SuspectLabels,
                cause,
                "use one delimiter in the whole column",
            )
        }));
    } else {
        let targets = Vec::from_iter(rows.iter().map(|row| &row.targets));
        notes.extend(extremes::note(&names, &targets, |at| place(&rows[at])));
    }
    Ok(names)
}

/// Removes the rows without a known target, and a test set whose cells are all empty. Returns a note about them.
fn leave_out_unknown(rows: &mut Vec<Row>, objective: Objective) -> Option<String> {
    let has_test = rows
        .iter()
        .any(|row| row.part == Part::Test && !row.is_blank());
    let is_kept = |row: &Row| row.is_labelled() && (has_test || row.part != Part::Test);
    let first = excerpt(&rows.iter().find(|row| !is_kept(row))?.path);
    let before = rows.len();
    rows.retain(is_kept);
    let skipped = counted(&(before - rows.len()), "row");
    let [noun, _] = objective.output_nouns();
    Some(printable(&format!(
        "skipped {skipped} without a known {noun}, such as {first}"
    )))
}

/// Leaves a label open that one row of an image confirms and another denies. Returns a note about such labels.
fn mask_contradictions(rows: &mut [Row], place: fn(&Row) -> String) -> Option<String> {
    let key = |row: &Row| (row.path.clone(), row.label.clone());
    let denying = rows.iter().filter(|row| row.presence == 0.0);
    let denied: HashSet<_> = denying.map(key).collect();
    let (mut first, mut count) = (None, 0);
    for row in rows.iter_mut().filter(|_| !denied.is_empty()) {
        if row.presence == 1.0 && denied.contains(&key(row)) {
            row.presence = f32::NAN;
            first.get_or_insert_with(|| format!("`{}` {}", excerpt(&row.label), place(row)));
            count += 1;
        }
    }
    Some(printable(&format!(
        "another row denies the label of {}, which is therefore unknown, such as {}",
        counted(&count, "row"),
        first?
    )))
}

/// Sets the targets of the rows that have them as text. A folder's name is a label if they `are_labels`, and otherwise
/// a number. Returns notes about how the cells were read.
fn read_names(
    rows: &mut [Row],
    request: &ListingRequest,
    are_labels: bool,
) -> Result<Vec<String>, LineError> {
    let (mut cells, mut by_path, mut are_repeated) = (HashMap::new(), HashMap::new(), false);
    for row in rows.iter().filter(|row| row.origin == Origin::Delimited) {
        *cells.entry(row.label.as_str()).or_insert(0) += 1;
        let former = by_path.insert(&row.path, &row.label);
        are_repeated |= former.is_some_and(|label| *label != row.label);
    }
    let (labels, notes) = delimited::read(&cells, are_repeated, request);
    let (mut numbers, mut all) = (Numbers::default(), Vec::new());
    for row in rows.iter().filter(|row| row.origin != Origin::Columns) {
        let in_line = |what| (row.line, what);
        all.push(if row.origin == Origin::Delimited {
            let values = labels[row.label.as_str()].as_ref();
            let values = values.map_err(|what| in_line(what.clone()))?;
            values.as_ref().map(|values| {
                let values = values.iter();
                values
                    .map(|(name, value)| (numbers.of(name.as_str()), value * row.presence))
                    .collect()
            })
        } else {
            let (name, value) = match are_labels {
                true => (row.label.as_str(), 1.0),
                false => folders::value(&row.label, request.known).map_err(in_line)?,
            };
            Some(Targets::from_iter([(numbers.of(name), value)]))
        });
    }
    let mut outputs = Vec::from_iter(numbers.into_values().into_iter().map(str::to_owned));
    class_name::spell_like(request.known, &mut outputs);
    let (outputs, absent) = (Rc::new(outputs), Name::new(ABSENT.to_owned()));
    let with_names = rows.iter_mut().filter(|row| row.origin != Origin::Columns);
    for (row, targets) in with_names.zip(all) {
        if targets.is_none() {
            row.label = absent.clone();
        }
        (row.outputs, row.targets) = (outputs.clone(), targets.unwrap_or_default());
    }
    Ok(notes)
}

/// Merges the rows of each image into its first, and returns a note about them. Columns must not disagree.
fn merge_repeated(rows: &mut Vec<Row>, names: &[String]) -> Result<Option<String>, LineError> {
    let repeated = repeated(rows);
    for (at, place) in &repeated {
        let (first, row) = (&rows[*place], &rows[*at]);
        let (old, new) = (&first.targets, &row.targets);
        let outputs = || old.iter().chain(new.iter()).map(|(at, _)| at);
        let differing = outputs().find(|at| (old.get(*at) - new.get(*at)).abs() > 0.0);
        let conflict = match differing.filter(|_| row.origin == Origin::Columns) {
            Some(at) => Some(format!("value of `{}`", excerpt(&names[at as usize]))),
            None => (first.part != row.part || first.group != row.group && !row.is_group_detected)
                .then(|| "split or group".to_owned()),
        };
        if let Some(what) = conflict {
            let (path, line) = (excerpt(&row.path), first.line);
            let what = format!(
                "`{path}` is in line {line} already, with another {what}: keep one of the rows"
            );
            return Err((row.line, what));
        }
        let merged = |at| match (old.get(at), new.get(at)) {
            // A row of names has 0 for the labels that it does not mention, which settles nothing.
            (0.0, value) | (value, 0.0) if row.origin == Origin::Delimited => value,
            // The maximum of a number and NaN is the number.
            (one, other) => one.max(other),
        };
        rows[*place].targets = Targets::from_iter(outputs().map(|at| (at, merged(at))));
    }
    remove_repeated(rows, &repeated);
    let merged = counted(&repeated.len(), "row");
    Ok((!repeated.is_empty())
        .then(|| format!("merged {merged} into an earlier row of the same image")))
}
