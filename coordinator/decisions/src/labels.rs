//! Checks the names in the decisions, so that neither a typing error nor a spreadsheet makes a new class.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use coordinator_core::words::few;
use dataset::manifest::annotations::{Decision, Label};
use dataset::manifest::composed;
use input::class_name;
use input::text::excerpt;
use protocol::Objective;

use crate::file::{Answer, DecisionFile, Row};
use crate::headings::{find_heading, named_values};
use crate::renames::Renames;

/// The classes, labels or targets: those of the data, and then the new ones.
#[derive(Default)]
pub(crate) struct Names {
    all: Vec<String>,
    /// The number that the data has.
    own: usize,
    /// The index of each name without the spaces around it, which a cell loses.
    indices: HashMap<String, usize>,
    /// The index of each name by its composed Unicode form.
    composed: HashMap<String, usize>,
    renames: Renames,
}

impl Names {
    pub(crate) fn new(of_data: &[String], inherited: &[String], renames: Renames) -> Self {
        let mut names = Self {
            renames,
            ..Self::default()
        };
        of_data.iter().for_each(|name| names.add(name));
        names.own = names.all.len();
        inherited.iter().for_each(|name| names.add(name));
        names
    }

    fn add(&mut self, name: &str) {
        self.indices
            .entry(name.trim().to_owned())
            .or_insert_with(|| {
                self.composed
                    .entry(composed(name))
                    .or_insert(self.all.len());
                self.all.push(name.to_owned());
                self.all.len() - 1
            });
    }

    /// Adds the names that `files` declare as new, and returns the decision of each of their rows.
    pub(crate) fn decisions(&mut self, files: &[DecisionFile]) -> Result<Vec<Decision>, String> {
        let of_run = self.all.clone();
        // Their order must not depend on that of the rows.
        for (name, row) in BTreeMap::from_iter(files.iter().flat_map(declared)) {
            if self.find(name, &row.answer).is_some() {
                continue;
            }
            self.check_new(name)
                .map_err(|what| format!("{}: {what}", row.place))?;
            self.add(name);
        }
        let mut decisions = Vec::new();
        for file in files {
            // A label that only another file adds was not on this file's page, so it is unknown here, and not negative.
            let added =
                declared(file).filter_map(|(name, row)| self.find(name, &row.answer).cloned());
            let offered = BTreeSet::from_iter(of_run.iter().cloned().chain(added));
            for row in &file.rows {
                let label = self
                    .label(&row.answer, &offered)
                    .map_err(|what| format!("{}: {what}", row.place))?;
                let text = label.as_ref().map(|label| label.text(file.objective));
                let previous = row.previous.as_ref();
                let previous = previous.map(|previous| self.respell(previous, file.objective));
                decisions.push(Decision {
                    id: row.id,
                    label,
                    is_confirmed: row.origin.is_none() && text == previous,
                    previous: previous.unwrap_or_default(),
                    origin: row.origin.clone(),
                });
            }
        }
        Ok(decisions)
    }

    fn check_new(&self, name: &str) -> Result<(), String> {
        if name.contains("??") || name == "?" {
            return Err(format!(
                "`{}` seems to have lost its letters: rename it, or save the page's file as `CSV UTF-8`",
                excerpt(name)
            ));
        }
        match self
            .all
            .iter()
            .find(|known| composed(known).to_lowercase() == composed(name).to_lowercase())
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

    /// Returns the present spelling of a name that may be old, or in another Unicode form.
    fn present(&self, name: &str) -> Option<&String> {
        let renamed = self.renames.get(name).or_else(|| {
            let name = composed(name);
            let mut renames = self.renames.iter();
            renames.find_map(|(old, new)| (composed(old) == name).then_some(new))
        });
        renamed.or_else(|| {
            let exact = self.indices.get(name.trim());
            let index = exact.or_else(|| self.composed.get(&composed(name)))?;
            Some(&self.all[*index])
        })
    }

    /// Returns the present spelling of a name in `answer`. Those of targets are headings.
    fn find(&self, name: &str, answer: &Answer) -> Option<&String> {
        let present = self.present(name);
        if present.is_some() || !matches!(answer, Answer::Values(_)) {
            return present;
        }
        let mut names = self.all.iter().chain(self.renames.keys());
        let at = find_heading(names.clone().map(String::as_str), name)?;
        self.present(names.nth(at)?)
    }

    /// Returns the spelling of a number or a boolean that a spreadsheet or pandas has written differently.
    fn reformatted(&self, name: &str) -> Option<&String> {
        let at = class_name::positions(&self.all, &[name.to_owned()])[0]?;
        Some(&self.all[at])
    }

    /// Returns the [text](Label::text) of a label with the present spellings of its names.
    fn respell(&self, text: &str, objective: Objective) -> String {
        if text.is_empty() {
            return String::new();
        }
        let spell = |name: &str| {
            let found = self.present(name).or_else(|| self.reformatted(name));
            found.map_or_else(|| name.to_owned(), String::clone)
        };
        let parts: Vec<String> = match objective {
            Objective::SingleLabel => return spell(text),
            Objective::MultiLabel => {
                let names = class_name::split(text);
                let names: BTreeSet<_> = names.iter().map(|name| spell(name)).collect();
                names.into_iter().collect()
            }
            Objective::Regression => {
                let values = named_values(text).into_iter();
                let values: BTreeMap<_, _> =
                    values.map(|(name, value)| (spell(&name), value)).collect();
                values
                    .iter()
                    .map(|(name, value)| format!("{name}={value}"))
                    .collect()
            }
        };
        class_name::join(&parts)
    }

    /// Returns a decision of an earlier round with the present names of its classes, labels or targets.
    pub(crate) fn follow(&self, decision: &Decision, objective: Objective) -> Decision {
        let spell = |name: &String| self.present(name).unwrap_or(name).clone();
        let label = decision.label.as_ref().map(|label| match label {
            Label::Class(name) => Label::Class(spell(name)),
            Label::Targets(values) => {
                let mut renamed = BTreeMap::new();
                for (name, value) in values {
                    // An image has a merged label if it had any of its parts.
                    let merged = renamed.entry(spell(name)).or_insert(*value);
                    *merged = value.max(*merged);
                }
                Label::Targets(renamed)
            }
        });
        Decision {
            label,
            previous: self.respell(&decision.previous, objective),
            ..decision.clone()
        }
    }

    fn label(&self, answer: &Answer, offered: &BTreeSet<String>) -> Result<Option<Label>, String> {
        let mut targets = BTreeMap::new();
        match answer {
            Answer::Unusable => return Ok(None),
            Answer::Class(name) => return Ok(Some(Label::Class(self.known(name, answer)?))),
            Answer::Labels(names) => {
                targets.extend(offered.iter().map(|name| (name.clone(), 0.0)));
                for name in names {
                    targets.insert(self.known(name, answer)?, 1.0);
                }
            }
            Answer::Values(values) => {
                for (name, value) in values {
                    targets.insert(self.known(name, answer)?, *value);
                }
            }
        }
        Ok(Some(Label::Targets(targets)))
    }

    fn known(&self, name: &str, answer: &Answer) -> Result<String, String> {
        let found = self.find(name, answer).or_else(|| self.reformatted(name));
        found.cloned().ok_or_else(|| {
            format!(
                "the data has no `{}` (it has {}): correct the name, or change the decision to `new`",
                excerpt(name),
                few(&self.all)
            )
        })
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
