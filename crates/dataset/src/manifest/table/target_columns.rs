//! Decides which columns hold the targets of multi-label classification or regression.

use protocol::Objective;

use super::headings::{INDICES, names_labels};
use super::numbers::{indicator, is_unknown, number};
use super::{Labels, Table, having};
use crate::manifest::Request;
use crate::manifest::names::{plain, words};

/// The number of cells of a table that decide the types of its columns.
const EXAMINED: usize = 1_000_000;

fn examined(table: &Table, at: usize) -> impl Iterator<Item = &str> {
    table.values(at).take(EXAMINED / table.names.len())
}

/// Whether a column holds 0 and 1, apart from -1 and a few other cells, which are reported when they are read.
fn is_indicator(table: &Table, at: usize) -> bool {
    let (mut valid, mut flawed) = (0, 0);
    for cell in examined(table, at) {
        match indicator(cell) {
            Some(value) => valid += usize::from(!value.is_nan()),
            None if number(cell) == Some(-1.0) => valid += 1,
            None => flawed += 1,
        }
    }
    // In a column such as `labels`, 0 and 1 may be the most frequent of several ids.
    let is_strict = names_labels(&table.names[at]);
    let tolerated = if is_strict { 0 } else { (valid / 10).max(1) };
    valid > flawed && flawed <= tolerated
}

/// Whether a column's name says that it identifies rows, groups or folds.
fn is_id(table: &Table, at: usize) -> bool {
    let name = &table.names[at];
    let is_last =
        |word: &String| ["id", "idx", "nr", "fold", "kfold", "unnamed"].contains(&word.as_str());
    table.has_header && INDICES.contains(&plain(name).as_str())
        || words(name).last().is_some_and(is_last)
}

fn is_numeric(table: &Table, at: usize) -> bool {
    let vote = |cell| {
        if number(cell).is_some() {
            1
        } else {
            -i64::from(!is_unknown(cell))
        }
    };
    !is_id(table, at) && !table.is_like_groups(at) && examined(table, at).map(vote).sum::<i64>() > 0
}

/// Returns how the targets are read from these `columns`. A model that is evaluated has the `known` outputs.
pub(super) fn of(table: &Table, columns: Vec<usize>, request: &Request) -> Labels {
    let (objective, known) = (request.objective(), request.known);
    let mut names = std::collections::HashSet::new();
    if let Some(at) = columns.iter().find(|at| !names.insert(table.name(**at))) {
        return Labels::Unclear(format!(
            "the column {} occurs twice: rename or remove one",
            table.shown(*at)
        ));
    }
    let is_output =
        |at| known.contains(&table.name(at)) || known.is_empty() && is_indicator(table, at);
    match columns[..] {
        _ if objective == Objective::Regression => Labels::Numbers(columns),
        [at] if !is_output(at) => Labels::Delimited(at),
        _ => Labels::Indicators(columns),
    }
}

/// Finds the targets among the `free` columns.
pub(super) fn detect(table: &Table, free: &[usize], request: &Request) -> Labels {
    let (objective, known) = (request.objective(), request.known);
    let mut found = having(free, |at| known.contains(&table.name(at)));
    let mut is_clear = true;
    if found.is_empty() && objective == Objective::Regression {
        found = having(free, |at| is_numeric(table, at));
        if let Some(at) = table.named("target").filter(|at| found.contains(at)) {
            found = vec![at];
        }
        // Without a header, a column of distinct values is taken for an index, but may be the target.
        is_clear = found.len() < 2
            && (table.has_header || table.all().filter(|at| is_numeric(table, *at)).count() < 2);
    } else if found.is_empty() {
        found = having(free, |at| !is_id(table, at) && is_indicator(table, at));
        let named = having(free, |at| {
            (table.labels == Some(at) || names_labels(&table.names[at])) && !found.contains(&at)
        });
        let has_lists =
            |at: usize| examined(table, at).any(|cell| cell.contains(['|', ';', ',', ' ']));
        match named[..] {
            [] if found.len() == 1 && free.len() > 1 => (found, is_clear) = (free.to_vec(), false),
            [] => {}
            [at] if found.len() < 2 || has_lists(at) => found = named,
            _ => (found, is_clear) = ([named, found].concat(), false),
        }
    }
    if found.is_empty() {
        found = having(free, |at| {
            !is_id(table, at) && !table.is_like_groups(at) && !table.has_images(at)
        });
        is_clear = found.len() < 2;
    }
    let [_, nouns] = objective.output_nouns();
    match found[..] {
        [] => Labels::Missing(format!(
            "the list has no column of {nouns}: add one, or name it with --label-column"
        )),
        _ if is_clear => of(table, found, request),
        _ => Labels::Unclear(format!(
            "several columns may hold the {nouns}: {}; name one or more with --label-column, separated by commas",
            table.shown_all(&found)
        )),
    }
}

/// Returns the end of a message about `columns` that are not classes, which names the tasks that may fit them.
pub(super) fn task_hint(table: &Table, columns: &[usize]) -> &'static str {
    let (binary, others): (Vec<usize>, Vec<usize>) =
        columns.iter().partition(|at| is_indicator(table, **at));
    let has_numbers = others.iter().any(|at| is_numeric(table, *at));
    match (binary.len() > 1, has_numbers) {
        (true, true) => {
            "; --task multi-label learns the columns of 0 and 1, and --task regression predicts numbers"
        }
        (true, false) => "; --task multi-label learns all columns of 0 and 1",
        (false, true) => "; --task regression predicts numbers",
        (false, false) => "",
    }
}
