//! A short summary of the differences between two file lists, for error messages.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{self, Display, Formatter};

/// The number of example paths shown for each kind of difference.
const NAMED: usize = 3;

/// The files that were added, removed or changed, compared with the run's file list.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Difference {
    added: Paths,
    removed: Paths,
    resized: Paths,
    rewritten: Paths,
    changed: Paths,
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
struct Paths {
    count: usize,
    first: Vec<String>,
}

impl Difference {
    /// Compares `files` with the `known` files. Each entry is a path and a size.
    pub fn between(known: &[(String, u64)], files: &[(String, u64)]) -> Self {
        let (known, files) = (by_path(known), by_path(files));
        let resized = files.iter().filter(|(path, size)| {
            let known = known.get(*path);
            known.is_some_and(|known| known != *size)
        });
        Self {
            added: Paths::of(files.keys().filter(|path| !known.contains_key(*path))),
            removed: Paths::of(known.keys().filter(|path| !files.contains_key(*path))),
            resized: Paths::of(resized.map(|(path, _)| path)),
            ..Self::default()
        }
    }

    /// Returns a difference in which the files at `paths` kept their size but changed their content.
    pub fn rewritten(paths: &[String]) -> Self {
        Self {
            rewritten: Paths::of(paths),
            ..Self::default()
        }
    }

    /// Returns a difference in which the files at `paths` changed their content, and perhaps their size.
    pub fn changed(paths: &[String]) -> Self {
        Self {
            changed: Paths::of(paths),
            ..Self::default()
        }
    }

    /// Returns a difference with only the `known` paths that `files` lacks, for when no sizes are known.
    pub fn missing<'a>(known: impl Iterator<Item = &'a String>, files: &[(String, u64)]) -> Self {
        let there = by_path(files);
        let removed = BTreeSet::from_iter(known.filter(|path| !there.contains_key(path.as_str())));
        Self {
            removed: Paths::of(removed),
            ..Self::default()
        }
    }
}

fn by_path(files: &[(String, u64)]) -> BTreeMap<&str, u64> {
    let files = files.iter();
    files.map(|(path, size)| (path.as_str(), *size)).collect()
}

impl Paths {
    fn of(paths: impl IntoIterator<Item = impl ToString>) -> Self {
        let mut paths = paths.into_iter();
        let first = Vec::from_iter(paths.by_ref().take(NAMED).map(|path| path.to_string()));
        Self {
            count: first.len() + paths.count(),
            first,
        }
    }
}

impl Display for Difference {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let kinds = [
            ("added", &self.added),
            ("removed", &self.removed),
            ("with a different size", &self.resized),
            ("with the same size but different content", &self.rewritten),
            ("with different content", &self.changed),
        ];
        let mut separator = "";
        for (what, Paths { count, first }) in kinds {
            if *count > 0 {
                let more = if *count > first.len() { ", …" } else { "" };
                write!(f, "{separator}{count} {what} ({}{more})", first.join(", "))?;
                separator = ", ";
            }
        }
        match separator {
            "" => f.write_str(
                "no file is known to differ, so a label, group or split may have changed",
            ),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn files(files: &[(&str, u64)]) -> Vec<(String, u64)> {
        Vec::from_iter(files.iter().map(|&(path, size)| (path.to_owned(), size)))
    }

    #[test]
    fn what_was_added_removed_or_changed_is_counted_and_the_first_are_named() {
        let known = files(&[("a/1", 1), ("a/2", 2), ("b/1", 3), ("b/2", 4)]);
        let mut other = files(&[("b/2", 4), ("b/1", 9), ("a/1", 1)]);
        other.extend((0..5).map(|at| (format!("c/{at}"), 1)));
        assert_eq!(
            Difference::between(&known, &other).to_string(),
            "5 added (c/0, c/1, c/2, …), 1 removed (a/2), 1 with a different size (b/1)"
        );
        let same = Difference::between(&known, &known);
        assert_eq!(same, Difference::default());
        assert!(same.to_string().starts_with("no file"), "{same}");
    }

    #[test]
    fn without_sizes_what_is_missing_is_named() {
        let known = ["b", "c", "a"].map(str::to_owned);
        let missing = Difference::missing(known.iter(), &files(&[("b", 1), ("d", 1)]));
        assert_eq!(missing.to_string(), "2 removed (a, c)");
    }
}
