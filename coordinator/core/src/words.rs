//! Counts and lists in the text of messages.

use std::fmt::{self, Display};

/// Formats a number with a noun in the singular or plural: `1 worker`, `2 workers`.
pub fn count(number: usize, thing: &str) -> impl Display {
    let thing = thing.to_owned();
    fmt::from_fn(move |f| write!(f, "{number} {thing}{}", if number == 1 { "" } else { "s" }))
}

/// Joins the items with commas.
pub(crate) fn list(things: &[impl Display]) -> String {
    let things: Vec<String> = things.iter().map(ToString::to_string).collect();
    things.join(", ")
}

/// The maximum number of items that `few` lists by name.
const FEW: usize = 5;

/// Joins the first few items with commas, followed by the number of remaining items.
pub fn few(things: &[impl Display]) -> String {
    let (named, more) = things.split_at(things.len().min(FEW));
    match more.len() {
        0 => list(named),
        more => format!("{} and {more} more", list(named)),
    }
}
