//! `--exclude`: the files, folders and labels that the user leaves out.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use input::class_name::whole_number;
use input::file_name::to_text;
use input::text::{excerpt, printable, quoted};
use regex_automata::meta::Regex;

use super::Source;
use super::error::{ManifestError, Result, counted};
use super::spelling::other_forms;

#[derive(Default)]
pub(super) struct Exclusion {
    /// The value of `--exclude`.
    globs: String,
    /// The expressions for a path and for a label. `None` without `--exclude`.
    patterns: Option<(Regex, Regex)>,
    /// The directories to which the patterns are relative.
    roots: Vec<PathBuf>,
    left_out: RefCell<BTreeSet<PathBuf>>,
}

impl Exclusion {
    /// If it `joins_forms`, a pattern matches the other Unicode forms of a name too.
    pub(super) fn of(source: &Source, joins_forms: bool) -> Result<Self> {
        let Some(globs) = &source.layout.exclude else {
            return Ok(Self::default());
        };
        let compiled = |pattern: String| {
            Regex::new(&pattern).map_err(|_| {
                let globs = excerpt(globs);
                ManifestError::Setting(format!(
                    "--exclude `{globs}` is not a valid pattern: close each [ and {{, or put a \\ before it"
                ))
            })
        };
        let others = other_forms(globs).into_iter().filter(|_| joins_forms);
        let any = others.fold(expression(globs), |any, form| {
            format!("{any}|{}", expression(&form))
        });
        let paths = compiled(format!("(?:^|/)(?:{any})(?:$|/)"))?;
        let roots = source.validation.iter().chain([&source.data]);
        Ok(Self {
            globs: globs.clone(),
            patterns: Some((paths, compiled(format!("^(?:{any})$"))?)),
            roots: roots.cloned().collect(),
            left_out: RefCell::default(),
        })
    }

    /// Returns an `--exclude` flag to suggest, with the current patterns and `more`. It needs the current ones, because
    /// the flag overrides `FINETUNE_EXCLUDE` and the configuration file.
    pub(super) fn flag_with(&self, more: &str) -> String {
        let comma = if self.globs.is_empty() { "" } else { "," };
        format!(
            "--exclude {}",
            quoted(&format!("{}{comma}{more}", self.globs))
        )
    }

    /// Whether a pattern matches a relative path or one of its folders.
    pub(super) fn matches(&self, path: &str) -> bool {
        (self.patterns.as_ref()).is_some_and(|(paths, _)| paths.is_match(path))
    }

    /// Whether the entry `name` of `folder` is left out. If so, it is counted.
    pub(super) fn drops_entry(&self, folder: &Path, name: &str) -> bool {
        if self.patterns.is_none() {
            return false;
        }
        let path = folder.join(name);
        let below = (self.roots.iter()).find_map(|root| path.strip_prefix(root).ok());
        let drops = self.matches(&to_text(below.unwrap_or(Path::new(name)).as_os_str()));
        if drops {
            self.left_out.borrow_mut().insert(path);
        }
        drops
    }

    /// Whether an image is left out by its path or its label. If so, it is counted.
    pub(super) fn drops_image(&self, path: &str, label: &str) -> bool {
        let by_label = self.patterns.as_ref().is_some_and(|(_, labels)| {
            labels.is_match(label)
                || whole_number(label).is_some_and(|number| labels.is_match(&number))
        });
        let drops = by_label || self.matches(path);
        if drops {
            self.left_out.borrow_mut().insert(path.into());
        }
        drops
    }

    /// Whether a label or target is left out, while its images stay. If so, it is counted.
    pub(super) fn drops_label(&self, name: &str) -> bool {
        (self.patterns.as_ref()).is_some_and(|(_, labels)| labels.is_match(name))
            && self.drops_image(name, name)
    }

    pub(super) fn dropped_below(&self, folder: &Path) -> bool {
        let left_out = self.left_out.borrow();
        let next = left_out.range(folder.to_owned()..).next();
        next.is_some_and(|path| path.starts_with(folder))
    }

    /// Forgets what was counted, because the data is read in another way.
    pub(super) fn restart(&self) {
        self.left_out.borrow_mut().clear();
    }

    /// Adds what was left out to an error about too few classes.
    pub(super) fn explain(&self, error: ManifestError) -> ManifestError {
        let is_cause = error.is_about_few_classes() && !self.left_out.borrow().is_empty();
        error.with(self.note().filter(|_| is_cause))
    }

    pub(super) fn note(&self) -> Option<String> {
        self.patterns.as_ref()?;
        let left_out = self.left_out.borrow();
        Some(match left_out.first() {
            None => "--exclude matches none of the images or labels that are used".to_owned(),
            Some(first) => format!(
                "--exclude left out {}, such as {}",
                counted(&left_out.len(), "path"),
                printable(&first.to_string_lossy())
            ),
        })
    }
}

/// Translates comma-separated globs into the alternatives of a regular expression.
fn expression(globs: &str) -> String {
    let (mut pattern, mut rest) = (String::new(), globs.trim().trim_start_matches("./"));
    let literal = |character: char| format!("\\x{{{:x}}}", u32::from(character));
    while let Some(character) = rest.chars().next() {
        rest = &rest[character.len_utf8()..];
        let mut skip = |text: &str| rest.strip_prefix(text).map(|after| rest = after).is_some();
        match character {
            '*' if skip("*/") => pattern.push_str("(?:.*/)?"),
            '*' => pattern.push_str("[^/]*"),
            '?' => pattern.push_str("[^/]"),
            '{' => pattern.push_str("(?:"),
            '}' => pattern.push(')'),
            '[' => {
                pattern.push_str(if skip("!") { "[^" } else { "[" });
                let end = rest.find(']').map_or(rest.len(), |at| at + 1);
                pattern.push_str(&rest[..end]);
                rest = &rest[end..];
            }
            ',' => {
                pattern.push('|');
                rest = rest.trim_start().trim_start_matches("./");
            }
            '/' if rest.is_empty() || rest.starts_with(',') => {}
            '\\' => {
                let mut characters = rest.chars();
                pattern.extend(characters.next().map(literal));
                rest = characters.as_str();
            }
            _ => pattern.push_str(&literal(character)),
        }
    }
    // An empty alternative would match the start of every absolute path.
    let alternatives = pattern.split('|').filter(|one| !one.is_empty());
    alternatives.collect::<Vec<_>>().join("|")
}
