//! Decides which columns hold the targets of multi-label classification or regression.

use std::collections::{BTreeMap, HashSet};

use super::headings::{INDICES, names_labels};
use super::marks::{Mark, Marks, is_padding};
use super::numbers::{is_unknown, number};
use super::presence::names_presence;
use super::{Labels, Table, having};
use crate::manifest::ListingRequest;
use crate::manifest::names::{plain, words};

/// The number of cells of a table that decide the types of its columns.
const EXAMINED: usize = 1_000_000;

fn examined(table: &Table, at: usize) -> impl Iterator<Item = &str> {
    table.values(at).take(EXAMINED / table.names.len())
}

/// Counts the cells of a column that `read` takes for a known mark, and those that it takes for none.
fn count_marks(table: &Table, at: usize, read: fn(&str) -> Option<Mark>) -> (usize, usize) {
    let (mut valid, mut flawed) = (0, 0);
    for cell in examined(table, at) {
        match read(cell) {
            Some(mark) => valid += usize::from(mark.is_known()),
            None => flawed += 1,
        }
    }
    (valid, flawed)
}

/// Whether a column holds 0, 1 and -1, apart from a few other cells, which are reported when they are read.
fn is_binary(table: &Table, at: usize) -> bool {
    let (valid, flawed) = count_marks(table, at, Mark::plain);
    // A column with a heading such as `labels` may hold class ids, most of which happen to be 0 or 1. Any other value
    // in it is therefore taken for an id, and not for a mistake.
    let may_hold_ids = names_labels(&table.names[at]);
    let tolerated = if may_hold_ids { 0 } else { (valid / 10).max(1) };
    valid > flawed && flawed <= tolerated
}

/// Whether a column says which images have one label. In a column of lists such as `labels`, 0 and 1 are ids.
fn is_indicator(table: &Table, at: usize, request: &ListingRequest) -> bool {
    let name = &table.names[at];
    let holds_ids = names_labels(name) && table.lists.contains(name) && !request.is_verbatim();
    !holds_ids && is_binary(table, at)
}

/// Like [`is_indicator`], for ticks and words such as `y` and `n`, which may also be names.
fn is_marked(table: &Table, at: usize, request: &ListingRequest) -> bool {
    if request.is_verbatim() || names_labels(&table.names[at]) {
        return false;
    }
    let (valid, flawed) = count_marks(table, at, Mark::of);
    let marks = Marks::of(examined(table, at));
    let are_letters = marks.any(&[Mark::Cross]) && marks.any(&[Mark::Yes]);
    valid > 0 && flawed <= valid / 10 && !are_letters
}

/// Whether the `columns` hold the names or ids of labels, one in each cell. Unlike grades, those seldom repeat in a row.
fn hold_names(
    table: &Table,
    columns: &[usize],
    may_be_ids: bool,
    request: &ListingRequest,
) -> bool {
    let is_name = |cell: &str| {
        is_padding(cell) || number(cell).is_none_or(|id| may_be_ids && id.fract() == 0.0)
    };
    let has_marks =
        |at: &usize| is_indicator(table, *at, request) || is_marked(table, *at, request);
    let repeating = table.records.iter().filter(|record| {
        let cells = columns.iter().map(|at| &record[*at]);
        let names = cells.filter(|cell| !is_padding(cell));
        names.clone().collect::<HashSet<_>>().len() < names.count()
    });
    columns.len() > 1
        && !request.is_verbatim()
        && !columns.iter().all(has_marks)
        && (columns.iter()).all(|at| examined(table, *at).all(is_name))
        && 10 * repeating.count() <= table.records.len()
}

/// Returns the heading of a column without what numbers it, so `label` for `label_2` and for `second_label`.
fn stem(table: &Table, at: usize) -> String {
    #[rustfmt::skip]
    const ORDINALS: [&str; 10] = [
        "first", "second", "third", "fourth", "fifth", "primary", "secondary", "tertiary", "main", "other",
    ];
    let mut words = words(&table.names[at]);
    // A single letter numbers a column, except in a count such as `n_labels`.
    words.retain(|word| (word.len() > 1 || word == "n") && !ORDINALS.contains(&word.as_str()));
    words.join(" ")
}

fn is_label_stem(stem: &str) -> bool {
    names_labels(stem) || names_labels(&format!("{stem}s"))
}

/// Finds columns such as `label1` and `label2` that hold names. Those such as `animal1` count if there are no others.
fn numbered_names(table: &Table, free: &[usize], request: &ListingRequest) -> Option<Vec<usize>> {
    let mut groups: BTreeMap<String, Vec<usize>> = BTreeMap::new();
    for at in free {
        groups.entry(stem(table, *at)).or_default().push(*at);
    }
    let fits = |(stem, columns): &(String, Vec<usize>)| {
        let is_label = is_label_stem(stem);
        (is_label || !stem.is_empty() && columns.len() == free.len())
            && hold_names(table, columns, is_label, request)
    };
    groups.into_iter().find(fits).map(|(_, columns)| columns)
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

/// Refuses `columns` of which two have the same name, which would be the name of two outputs.
fn distinct(table: &Table, columns: Vec<usize>, labels: fn(Vec<usize>) -> Labels) -> Labels {
    let mut names = HashSet::new();
    for at in &columns {
        if !names.insert(table.name(*at)) {
            let name = table.shown(*at);
            return Labels::Unclear(format!(
                "the column {name} occurs twice: rename or remove one"
            ));
        }
    }
    labels(columns)
}

pub(in crate::manifest) fn asked_numbers(
    table: &Table,
    columns: Vec<usize>,
    _: &ListingRequest,
) -> Labels {
    distinct(table, columns, Labels::Numbers)
}

/// Returns how the labels are read from these `columns`. A model that is evaluated has the `known` outputs.
pub(in crate::manifest) fn asked_labels(
    table: &Table,
    columns: Vec<usize>,
    request: &ListingRequest,
) -> Labels {
    let is_known = |at: usize| request.known.contains(&table.name(at));
    let has_marks = |at: usize| is_indicator(table, at, request) || is_marked(table, at, request);
    let may_be_ids = columns.iter().all(|at| is_label_stem(&stem(table, *at)));
    match columns[..] {
        [at] if is_known(at) || request.known.is_empty() && has_marks(at) => {
            Labels::Indicators(columns)
        }
        [at] => Labels::Delimited(at),
        // A column of 0 and 1 beside one of names is a mistake, whereas a rare id may be 0 or 1.
        _ if !columns
            .iter()
            .any(|at| is_known(*at) || !may_be_ids && has_marks(*at))
            && hold_names(table, &columns, may_be_ids, request) =>
        {
            Labels::Names(columns)
        }
        _ => distinct(table, columns, Labels::Indicators),
    }
}

/// Finds the targets among the `free` columns.
pub(in crate::manifest) fn detect_numbers(
    table: &Table,
    free: &[usize],
    request: &ListingRequest,
) -> Labels {
    let known = having(free, |at| request.known.contains(&table.name(at)));
    if !known.is_empty() {
        return asked_numbers(table, known, request);
    }
    let mut found = having(free, |at| is_numeric(table, at));
    if let Some(at) = table.named("target").filter(|at| found.contains(at)) {
        found = vec![at];
    }
    // Without a header, a column of distinct values is taken for an index, but may be the target.
    let is_clear = found.len() < 2
        && (table.has_header || table.all().filter(|at| is_numeric(table, *at)).count() < 2);
    conclude(table, free, found, is_clear, request)
}

/// Finds the labels among the `free` columns.
pub(in crate::manifest) fn detect_labels(
    table: &Table,
    free: &[usize],
    request: &ListingRequest,
) -> Labels {
    let known = having(free, |at| request.known.contains(&table.name(at)));
    if !known.is_empty() {
        return asked_labels(table, known, request);
    }
    let (mut found, mut is_clear) = (
        having(free, |at| {
            !is_id(table, at) && is_indicator(table, at, request)
        }),
        true,
    );
    if let Some(columns) = numbered_names(table, free, request)
        && found.iter().filter(|at| !columns.contains(at)).count() < 2
    {
        return Labels::Names(columns);
    }
    let named = having(free, |at| {
        (table.labels == Some(at) || names_labels(&table.names[at])) && !found.contains(&at)
    });
    if named.is_empty() && found.len() < 2 && !request.is_verbatim() {
        let rest = having(free, |at| !names_presence(table, at));
        if rest.len() == 1 && free.len() == 2 && !is_indicator(table, rest[0], request) {
            return asked_labels(table, rest, request);
        }
        found = having(free, |at| {
            found.contains(&at) || !is_id(table, at) && is_marked(table, at, request)
        });
    }
    let has_lists = |at: usize| examined(table, at).any(|cell| cell.contains(['|', ';', ',', ' ']));
    match named[..] {
        [] if found.len() == 1 && free.len() > 1 => (found, is_clear) = (free.to_vec(), false),
        [] => {}
        [at] if found.len() < 2 || has_lists(at) => found = named,
        _ => (found, is_clear) = ([named, found].concat(), false),
    }
    conclude(table, free, found, is_clear, request)
}

/// Takes the columns that were `found` if the choice `is_clear`. If there are none, it takes the only other one.
fn conclude(
    table: &Table,
    free: &[usize],
    mut found: Vec<usize>,
    mut is_clear: bool,
    request: &ListingRequest,
) -> Labels {
    if found.is_empty() {
        found = having(free, |at| {
            !is_id(table, at) && !table.is_like_groups(at) && !table.has_images(at)
        });
        is_clear = found.len() < 2;
    }
    let [_, nouns] = request.objective().output_nouns();
    match found[..] {
        [] => Labels::Missing(format!(
            "the list has no column of {nouns}: add one, or name it with --label-column"
        )),
        _ if is_clear => (request.task().asked_columns)(table, found, request),
        _ => Labels::Unclear(format!(
            "several columns may hold the {nouns}: {}; name one or more with --label-column, separated by commas",
            table.shown_all(&found)
        )),
    }
}

/// Returns the end of a message about `columns` that are not classes, which names the tasks that may fit them.
pub(super) fn task_hint(table: &Table, columns: &[usize]) -> &'static str {
    let (binary, others): (Vec<usize>, Vec<usize>) =
        columns.iter().partition(|at| is_binary(table, **at));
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
