//! Splits cells such as `a b`, `a|b` or `['a', 'b']` into the names of labels.

use std::collections::{HashMap, HashSet};

use serde_json::Value;

use crate::manifest::table::json;
use crate::manifest::table::numbers::truth;

/// Returns the labels of each of the distinct `cells`, and the one delimiter that applies to all. If images
/// `are_repeated` in several rows, a cell is more likely one name. The `known` names are never split.
pub(super) fn split<'a>(
    cells: &HashSet<&'a str>,
    are_repeated: bool,
    known: &[String],
) -> (HashMap<&'a str, Vec<String>>, Option<char>) {
    let known: HashSet<&str> = known.iter().map(String::as_str).collect();
    let separates = |delimiter: &char| {
        let mut joined = cells
            .iter()
            .filter(|cell| cell.contains(*delimiter) && !known.contains(*cell));
        let mut seen = known.clone();
        match delimiter {
            ',' | ' ' if are_repeated => {
                joined.any(|cell| parts(cell, *delimiter).all(|it| cells.contains(it)))
            }
            ' ' if !cells.iter().any(|cell| cell.contains(char::is_alphabetic)) => {
                joined.next().is_some()
            }
            // Words that occur in only one combination are a name.
            ' ' => joined
                .flat_map(|cell| parts(cell, ' '))
                .any(|it| cells.contains(it) || !seen.insert(it)),
            _ => joined.next().is_some(),
        }
    };
    let has_lists = cells
        .iter()
        .any(|cell| items(cell).is_some_and(|it| !it.is_empty()));
    let delimiter = ['|', ';', '\n', ',', ' ']
        .into_iter()
        .find(|it| !has_lists && separates(it));
    let labels = |cell: &str| {
        let delimiter = delimiter.filter(|_| !known.contains(cell)).unwrap_or('\0');
        items(cell).unwrap_or_else(|| parts(cell, delimiter).map(str::to_owned).collect())
    };
    let mut labels: HashMap<&str, Vec<String>> =
        cells.iter().map(|cell| (*cell, labels(cell))).collect();
    let are_vectors = are_multi_hot(labels.values().filter(|it| !it.is_empty()));
    for names in labels.values_mut() {
        let name = |(at, name): (usize, &String)| match are_vectors {
            true => (truth(name) == Some(true)).then(|| at.to_string()),
            // pandas writes 1.0 in a column with gaps.
            false => match name.strip_suffix(".0") {
                Some(whole) if whole.parse::<u64>().is_ok() => Some(whole.to_owned()),
                _ => (!name.is_empty()).then(|| name.clone()),
            },
        };
        *names = names.iter().enumerate().filter_map(name).collect();
    }
    (labels, delimiter)
}

fn parts(cell: &str, delimiter: char) -> impl Iterator<Item = &str> {
    let parts =
        cell.split(move |it: char| it == delimiter || delimiter == ' ' && it.is_whitespace());
    parts.map(str::trim).filter(|it| !it.is_empty())
}

/// Whether the lists are vectors such as `[0, 1, 1]`, whose positions are the labels.
fn are_multi_hot<'a>(mut lists: impl Iterator<Item = &'a Vec<String>> + Clone) -> bool {
    let width = lists.clone().next().map_or(0, Vec::len);
    width > 1 && lists.all(|list| list.len() == width && list.iter().all(|it| truth(it).is_some()))
}

/// Returns the items of a list as JSON, Python or NumPy write it, or `None` for any other cell.
fn items(cell: &str) -> Option<Vec<String>> {
    const QUOTES: [char; 2] = ['\'', '"'];
    let mut rest = cell
        .strip_prefix(['[', '(', '{'])?
        .strip_suffix([']', ')', '}'])?
        .trim();
    if let Ok(values) = serde_json::from_str::<Vec<Value>>(cell) {
        return Some(values.iter().map(json::cell).collect());
    }
    if let Some(choices) = json::choices(cell) {
        return Some(choices);
    }
    if !rest.starts_with(QUOTES) {
        let has_names = rest.contains(|it: char| it == ',' || it.is_alphabetic());
        let items = parts(rest, if has_names { ',' } else { ' ' }).map(str::to_owned);
        return (cell.starts_with('[') || rest.is_empty()).then(|| items.collect());
    }
    let mut items = Vec::new();
    while let Some(quote) = rest.chars().next().filter(|it| QUOTES.contains(it)) {
        let (item, after) = rest[1..].split_once(quote)?;
        items.push(item.trim().to_owned());
        rest = after.trim_start_matches([',', ';', ' ', '\r', '\n']);
    }
    rest.is_empty().then_some(items)
}
