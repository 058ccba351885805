//! Measures how well two ways to label the same images agree, such as their folders and a column.

use std::collections::HashMap;

/// Returns how well the first values of the pairs determine the second, and the reverse.
pub(super) fn purities(pairs: &[(&str, &str)]) -> [f64; 2] {
    let swapped = Vec::from_iter(pairs.iter().map(|(one, other)| (*other, *one)));
    [purity(pairs), purity(&swapped)]
}

/// Returns the fraction of the pairs whose second value is the most common one for their first.
fn purity(pairs: &[(&str, &str)]) -> f64 {
    let mut counts: HashMap<(&str, &str), usize> = HashMap::new();
    let mut largest: HashMap<&str, usize> = HashMap::new();
    for pair in pairs {
        let count = counts.entry(*pair).or_default();
        *count += 1;
        let most = largest.entry(pair.0).or_default();
        *most = (*most).max(*count);
    }
    match pairs.len() {
        0 => 1.0,
        all => largest.values().sum::<usize>() as f64 / all as f64,
    }
}
