//! Merges the rows of all tables of a data set into one row per image, with one numbering of the outputs.

use std::collections::{HashMap, HashSet};
use std::rc::Rc;

use input::text::{excerpt, printable};
use protocol::{Objective, Targets};

use super::{delimited, folders};
use crate::manifest::error::counted;
use crate::manifest::exclusion::Exclusion;
use crate::manifest::folder::alike;
use crate::manifest::groups::Numbers;
use crate::manifest::table::rows::{Origin, Row};
use crate::manifest::table::{LineError, labels};
use crate::manifest::{Part, Request};

/// Sets the final `targets` of the rows, and returns the names of the outputs. Labels are sorted, so that they do not
/// depend on the format, whereas numeric targets keep the order of `--label-column`.
pub(in crate::manifest) fn rows(
    rows: &mut Vec<Row>,
    request: &Request,
    exclusion: &Exclusion,
    notes: &mut Vec<String>,
) -> Result<Vec<String>, LineError> {
    notes.extend(leave_out_unknown(rows, request.objective()));
    notes.extend(read_names(rows, request)?);
    let same_table = |one: &Row, other: &Row| Rc::ptr_eq(&one.outputs, &other.outputs);
    let tables = rows.chunk_by(same_table);
    let mut found = Vec::from_iter(tables.flat_map(|table| table[0].outputs.iter().cloned()));
    let is_multi_label = request.objective() == Objective::MultiLabel;
    if is_multi_label {
        found.sort_by_cached_key(|name| (name.parse::<i64>().ok(), name.clone()));
    }
    found.retain(|name| !exclusion.drops_label(name));
    let (mut names, mut seen) = ([request.known, &found].concat(), HashSet::new());
    names.retain(|name| seen.insert(name.clone()));
    let numbers: HashMap<&String, u32> = names.iter().zip(0..).collect();
    for table in rows.chunk_by_mut(same_table) {
        let own = Vec::from_iter(table[0].outputs.iter().map(|it| numbers.get(it).copied()));
        // A label that no cell names is absent, but one whose column is missing is not known.
        let are_unknown = table[0].origin == Origin::Columns || !is_multi_label;
        let present: HashSet<&u32> = own.iter().flatten().collect();
        let unknown = (0..names.len() as u32).filter(|at| are_unknown && !present.contains(at));
        let unknown = Vec::from_iter(unknown.map(|at| (at, f32::NAN)));
        let renumbered = |(at, value): (u32, f32)| Some((own[at as usize]?, value));
        for row in table {
            let given = row.targets.iter().filter_map(renumbered);
            row.targets = given.chain(unknown.iter().copied()).collect();
            row.label.clear();
        }
    }
    notes.extend(merge_repeated(rows, &names)?);
    if is_multi_label {
        notes.extend(alike(&names).map(|note| note.replacen("classes", "labels", 1)));
        notes.extend(labels::combinations(&names, request.objective()));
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

/// Sets the targets of the rows that have them as text. Returns a note about the delimiter.
fn read_names(rows: &mut [Row], request: &Request) -> Result<Option<String>, LineError> {
    let (mut cells, mut by_path, mut are_repeated) = (HashSet::new(), HashMap::new(), false);
    for row in rows.iter().filter(|row| row.origin == Origin::Delimited) {
        cells.insert(row.label.as_str());
        are_repeated |= by_path
            .insert(&row.path, &row.label)
            .is_some_and(|it| *it != row.label);
    }
    let (labels, delimiter) = delimited::split(&cells, are_repeated, request.known);
    let (mut numbers, mut all) = (Numbers::default(), Vec::new());
    for row in rows.iter().filter(|row| row.origin != Origin::Columns) {
        all.push(if row.origin == Origin::Delimited {
            let names = labels[row.label.as_str()].iter();
            names.map(|name| (numbers.of(name.as_str()), 1.0)).collect()
        } else {
            let (name, value) =
                folders::target(&row.label, request).map_err(|what| (row.line, what))?;
            Targets::from_iter([(numbers.of(name), value)])
        });
    }
    let outputs = Rc::<[_]>::from_iter(numbers.into_values().into_iter().map(str::to_owned));
    let with_names = rows.iter_mut().filter(|row| row.origin != Origin::Columns);
    for (row, targets) in with_names.zip(all) {
        (row.outputs, row.targets) = (outputs.clone(), targets);
    }
    Ok(delimiter.map(|delimiter| format!("the labels in a cell are separated by {delimiter:?}")))
}

/// Merges the rows of each image into its first, and returns a note about them. Columns must not disagree.
fn merge_repeated(rows: &mut Vec<Row>, names: &[String]) -> Result<Option<String>, LineError> {
    let (mut places, before) = (Numbers::default(), rows.len());
    for row in std::mem::take(rows) {
        let place = places.of(row.path.trim_start_matches('/').to_owned());
        let Some(first) = rows.get_mut(place as usize) else {
            rows.push(row);
            continue;
        };
        let (old, new) = (&first.targets, &row.targets);
        let outputs = || old.iter().chain(new.iter()).map(|(at, _)| at);
        let differing = outputs().find(|at| (old.get(*at) - new.get(*at)).abs() > 0.0);
        let conflict = match differing.filter(|_| row.origin == Origin::Columns) {
            Some(at) => Some(format!("value of `{}`", excerpt(&names[at as usize]))),
            None => ((first.part, &first.group) != (row.part, &row.group))
                .then(|| "split or group".to_owned()),
        };
        if let Some(what) = conflict {
            let (path, line) = (excerpt(&row.path), first.line);
            let what = format!(
                "`{path}` is in line {line} already, with another {what}: keep one of the rows"
            );
            return Err((row.line, what));
        }
        // The maximum of a number and NaN is the number.
        first.targets = Targets::from_iter(outputs().map(|at| (at, old.get(at).max(new.get(at)))));
    }
    let merged = counted(&(before - rows.len()), "row");
    Ok((before > rows.len())
        .then(|| format!("merged {merged} into an earlier row of the same image")))
}
