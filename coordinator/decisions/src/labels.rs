//! Checks the names in the decisions, so that neither a typing error nor a spreadsheet makes a new class.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use coordinator_core::words::few;
use dataset::manifest::corrections::{Decision, Label};
use input::text::excerpt;

use crate::file::{Answer, DecisionFile, Row};

/// The classes, labels or targets: those of the data, and then the new ones.
#[derive(Default)]
pub(crate) struct Names {
    all: Vec<String>,
    /// The number that the data has.
    own: usize,
    /// The index of each name without the spaces around it, which a cell loses.
    indices: HashMap<String, usize>,
}

impl Names {
    pub(crate) fn new(of_data: &[String], inherited: &[String]) -> Self {
        let mut names = Self::default();
        of_data.iter().for_each(|name| names.add(name));
        names.own = names.all.len();
        inherited.iter().for_each(|name| names.add(name));
        names
    }

    fn add(&mut self, name: &str) {
        self.indices
            .entry(name.trim().to_owned())
            .or_insert_with(|| {
                self.all.push(name.to_owned());
                self.all.len() - 1
            });
    }

    /// Adds the names that `files` declare as new, and returns the decision of each of their rows.
    pub(crate) fn decisions(&mut self, files: &[DecisionFile]) -> Result<Vec<Decision>, String> {
        let of_run = self.all.clone();
        // Their order must not depend on that of the rows.
        for (name, row) in BTreeMap::from_iter(files.iter().flat_map(declared)) {
            self.check_new(name)
                .map_err(|what| format!("{}: {what}", row.place))?;
            self.add(name);
        }
        let mut decisions = Vec::new();
        for file in files {
            // A label that only another file adds was not on this file's page, so it is unknown here, and not negative.
            let added = declared(file).filter_map(|(name, _)| self.known(name).ok());
            let offered = BTreeSet::from_iter(of_run.iter().cloned().chain(added));
            for row in &file.rows {
                let label = self
                    .label(&row.answer, &offered)
                    .map_err(|what| format!("{}: {what}", row.place))?;
                let text = label.as_ref().map(|label| label.text(file.objective));
                decisions.push(Decision {
                    id: row.id,
                    label,
                    previous: row.previous.clone().unwrap_or_default(),
                    is_confirmed: row.origin.is_none() && text == row.previous,
                    origin: row.origin.clone(),
                });
            }
        }
        Ok(decisions)
    }

    fn check_new(&self, name: &str) -> Result<(), String> {
        if self.has(name) {
            return Ok(());
        }
        if name.contains("??") || name == "?" {
            return Err(format!(
                "`{}` seems to have lost its letters: rename it, or save the page's file as `CSV UTF-8`",
                excerpt(name)
            ));
        }
        match self
            .all
            .iter()
            .find(|known| known.to_lowercase() == name.to_lowercase())
        {
            Some(known) => Err(format!(
                "`{}` differs from `{}` only in case: use one spelling",
                excerpt(name),
                excerpt(known)
            )),
            None => Ok(()),
        }
    }

    pub(crate) fn has(&self, name: &str) -> bool {
        self.indices.contains_key(name.trim())
    }

    fn label(&self, answer: &Answer, offered: &BTreeSet<String>) -> Result<Option<Label>, String> {
        let mut targets = BTreeMap::new();
        match answer {
            Answer::Unusable => return Ok(None),
            Answer::Class(name) => return Ok(Some(Label::Class(self.known(name)?))),
            Answer::Labels(names) => {
                targets.extend(offered.iter().map(|name| (name.clone(), 0.0)));
                for name in names {
                    targets.insert(self.known(name)?, 1.0);
                }
            }
            Answer::Values(values) => {
                for (name, value) in values {
                    targets.insert(self.known(name)?, *value);
                }
            }
        }
        Ok(Some(Label::Targets(targets)))
    }

    fn known(&self, name: &str) -> Result<String, String> {
        let index = self.indices.get(name.trim()).ok_or_else(|| {
            format!(
                "the data has no `{}` (it has {}): correct the name, or change the decision to `new`",
                excerpt(name),
                few(&self.all)
            )
        })?;
        Ok(self.all[*index].clone())
    }

    /// Returns those of the `used` names that the data lacks.
    pub(crate) fn new_among(&self, used: &HashSet<&String>) -> Vec<String> {
        self.all[self.own..]
            .iter()
            .filter(|name| used.contains(name))
            .cloned()
            .collect()
    }
}

/// Returns the names in the rows whose decision is `new`.
fn declared(file: &DecisionFile) -> impl Iterator<Item = (&str, &Row)> {
    file.rows.iter().filter(|row| row.is_new).flat_map(|row| {
        let names = match &row.answer {
            Answer::Unusable => Vec::new(),
            Answer::Class(name) => vec![name],
            Answer::Labels(names) => names.iter().collect(),
            Answer::Values(values) => values.keys().collect(),
        };
        names.into_iter().map(move |name| (name.trim(), row))
    })
}
