//! Finds the target that a column's heading names, among those of the data or of a row's previous label.

use dataset::manifest::composed;
use input::class_name;

/// Returns the position of the target that a column's `heading` names. As in a list, its case does not matter, unless
/// two `names` differ only in that.
pub(crate) fn find_heading<'a>(
    names: impl Iterator<Item = &'a str> + Clone,
    heading: &str,
) -> Option<usize> {
    let exact = names.clone().position(|name| name.trim() == heading.trim());
    exact.or_else(|| {
        let heading = composed(heading);
        let composed: Vec<String> = names.map(composed).collect();
        // Upper case comes first, because it turns `ß` into `SS`.
        let folded = |name: &str| name.to_uppercase().to_lowercase();
        let same = composed.iter().position(|name| *name == heading);
        let mut similar =
            (0..composed.len()).filter(|at| folded(&composed[*at]) == folded(&heading));
        same.or_else(|| similar.next().filter(|_| similar.next().is_none()))
    })
}

/// Splits a label such as `age=3|weight=4.5` into the names and the texts of its values.
pub(crate) fn named_values(label: &str) -> Vec<(String, String)> {
    let parts = class_name::split(label);
    let pairs = parts.iter().filter_map(|part| part.rsplit_once('='));
    pairs
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .collect()
}

/// Returns the value that the `previous` label has for the target of a `heading`.
pub(crate) fn previous_value(previous: &str, heading: &str) -> Option<f32> {
    let values = named_values(previous);
    let at = find_heading(values.iter().map(|(name, _)| name.as_str()), heading)?;
    values[at].1.parse().ok()
}
