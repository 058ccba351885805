//! Lists in messages.

/// The number of cases that a message names.
const NAMED: usize = 10;

/// Joins the first of `cases`, and counts the others.
pub(crate) fn first_few(cases: &[String]) -> String {
    let mut named = cases[..cases.len().min(NAMED)].join("; ");
    if cases.len() > NAMED {
        named += &format!("; and {} more", cases.len() - NAMED);
    }
    named
}
