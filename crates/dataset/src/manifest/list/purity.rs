//! Measures how well two ways to label the same images agree, such as their folders and a column.

use std::collections::HashMap;

type Pair<'a> = (&'a str, &'a str);

/// Returns the share of the second values that can be guessed from the first, and the reverse.
pub(super) fn purities(pairs: &[Pair]) -> [f64; 2] {
    both_ways(pairs, |pairs| avoided(wrong_guesses(pairs), pairs.len()))
}

/// Like [`purities`], but only of the values that always guessing the most common one would miss: Goodman and Kruskal's
/// lambda. It stays low for an unrelated column with one very common value.
pub(super) fn associations(pairs: &[Pair]) -> [f64; 2] {
    both_ways(pairs, |pairs| {
        let blind = Vec::from_iter(pairs.iter().map(|(_, second)| ("", *second)));
        avoided(wrong_guesses(pairs), wrong_guesses(&blind))
    })
}

fn both_ways(pairs: &[Pair], measure: impl Fn(&[Pair]) -> f64) -> [f64; 2] {
    let swapped = Vec::from_iter(pairs.iter().map(|(one, other)| (*other, *one)));
    [measure(pairs), measure(&swapped)]
}

/// Returns the share of the `possible` errors that were not `made`.
fn avoided(made: usize, possible: usize) -> f64 {
    match possible {
        0 => 1.0,
        _ => (possible - made) as f64 / possible as f64,
    }
}

/// Returns the number of pairs whose second value is not the most common one for their first.
fn wrong_guesses(pairs: &[Pair]) -> usize {
    let mut counts: HashMap<Pair, usize> = HashMap::new();
    let mut largest: HashMap<&str, usize> = HashMap::new();
    for pair in pairs {
        let count = counts.entry(*pair).or_default();
        *count += 1;
        let most = largest.entry(pair.0).or_default();
        *most = (*most).max(*count);
    }
    pairs.len() - largest.values().sum::<usize>()
}
