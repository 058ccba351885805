//! Tells vectors such as `[0, 1, 1]`, whose positions are the labels, from lists of names or ids.

use std::collections::{BTreeMap, HashSet};

use crate::manifest::table::marks::Mark;
use crate::manifest::table::numbers::number;

/// Returns the length of the vectors, given each distinct list with its number of rows. A few lists may have another
/// length or other entries. Reading them is then an error, where taking all for ids would give the labels 0 and 1.
pub(super) fn width(lists: &[(&[String], usize)]) -> Option<usize> {
    let is_entry = |item: &String| {
        Mark::plain(item).is_some() || number(item).is_some_and(|soft| (0.0..1.0).contains(&soft))
    };
    let mut rows = BTreeMap::new();
    for (items, count) in lists {
        if items.len() > 1 && items.iter().all(is_entry) {
            *rows.entry(items.len()).or_insert(0) += count;
        }
    }
    let (width, fitting) = rows.into_iter().max_by_key(|(_, count)| *count)?;
    let flawed = lists.iter().map(|(_, count)| count).sum::<usize>() - fitting;
    // A list of ids names none twice.
    let repeats = |(items, _): &(&[String], usize)| {
        items.len() == width && items.iter().collect::<HashSet<_>>().len() < width
    };
    let are_few = flawed < fitting && flawed <= (fitting / 10).max(1);
    (flawed == 0 || are_few && lists.iter().any(repeats)).then_some(width)
}
