//! Arrives at one decision for each image, and names those that conflict, are stale, or have lost their image.

use std::collections::{BTreeMap, HashMap, HashSet};

use coordinator_core::words::count;
use dataset::content_id::ContentId;
use dataset::manifest::annotations::{Annotations, Decision, Label, ReviewedRun, locate};
use dataset::manifest::{DataFile, Source};
use input::text::excerpt;
use protocol::Objective;
use protocol::warning::{Warning, WarningKind, one_per_kind};

use crate::Row;
use crate::data::Data;
use crate::labels::Names;
use crate::words::first_few;

/// The folder of the added images in the manifest, if the data has labelled ones.
const ADDED: &str = "unlabelled";

pub(crate) struct Merge<'a> {
    data: &'a Data,
    objective: Objective,
    accepted: BTreeMap<ContentId, Decision>,
    /// What messages call each image.
    names: HashMap<ContentId, String>,
    conflicts: Vec<String>,
    /// The decisions about images whose labels have changed since, each with its description.
    stale: Vec<(ContentId, String)>,
    /// The earlier decisions for a class, a label or a target that the data no longer has.
    orphaned: Vec<(ContentId, String)>,
    missing: Vec<String>,
}

impl<'a> Merge<'a> {
    pub(crate) fn new(data: &'a Data, objective: Objective) -> Self {
        Self {
            data,
            objective,
            accepted: BTreeMap::new(),
            names: HashMap::new(),
            conflicts: Vec::new(),
            stale: Vec::new(),
            orphaned: Vec::new(),
            missing: Vec::new(),
        }
    }

    fn text(&self, decision: &Decision) -> String {
        decision
            .label
            .as_ref()
            .map_or_else(|| "unusable".to_owned(), |label| label.text(self.objective))
    }

    fn text_in_data(&self, file: &DataFile) -> String {
        Label::new(
            self.objective,
            &self.data.manifest.classes,
            file.label,
            &file.targets,
        )
        .text(self.objective)
    }

    /// Returns the label that an image has so far. Its copies in the data may have different ones.
    fn current(&self, id: ContentId) -> Vec<String> {
        match self.accepted.get(&id) {
            Some(decision) => vec![self.text(decision)],
            None => self
                .data
                .copies(id)
                .map(|file| self.text_in_data(file))
                .collect(),
        }
    }

    /// Returns whether the image has got a third label since the decision, and records that.
    fn note_if_stale(&mut self, decision: &Decision, name: &str) -> bool {
        let current = self.current(decision.id);
        let decided = self.text(decision);
        let is_expected =
            |label: &String| label.trim() == decision.previous.trim() || *label == decided;
        let third = current.first().filter(|_| !current.iter().any(is_expected));
        self.stale.extend(
            third.map(|label| (decision.id, format!("{name} is now `{}`", excerpt(label)))),
        );
        third.is_some()
    }

    /// Takes over the decisions of earlier rounds, except where the user has since changed the label in the data.
    pub(crate) fn inherit(&mut self, corrections: &Annotations, names: &Names) {
        for (path, decision) in &corrections.decisions {
            self.names.insert(decision.id, excerpt(path));
            let decision = names.follow(decision, self.objective);
            let given = match &decision.label {
                None => Vec::new(),
                Some(Label::Targets(values)) if self.objective == Objective::MultiLabel => {
                    values.keys().filter(|name| values[*name] > 0.0).collect()
                }
                Some(label) => label.names(),
            };
            let gone = given.into_iter().find(|name| !names.has(name));
            if let Some(name) = gone {
                let text = format!("`{}` of {}", excerpt(name), excerpt(path));
                self.orphaned.push((decision.id, text));
                // A decision on several labels or targets still holds for the others.
                if self.objective.has_classes() {
                    continue;
                }
            }
            if !self.note_if_stale(&decision, &excerpt(path)) {
                self.accepted.insert(decision.id, decision);
            }
        }
    }

    /// Adds the decision of each of `rows`. If they disagree about an image, it stays as it was.
    pub(crate) fn add(
        &mut self,
        rows: &[&Row],
        decisions: Vec<Decision>,
        reviewed: Option<&ReviewedRun>,
    ) {
        let mut by_image: BTreeMap<ContentId, Vec<(&Row, Decision)>> = BTreeMap::new();
        for (row, decision) in rows.iter().zip(decisions) {
            let name = format!("{} ({})", excerpt(&row.image), row.place);
            // Whoever decided on the page of an older run has not seen the inherited decision, and cannot overrule it.
            let is_older = row.run.as_ref().map(|run| &run.id) != reviewed.map(|run| &run.id);
            if let Some(inherited) = self.accepted.get(&row.id).filter(|_| is_older) {
                let [own, inherited] = [&decision, inherited].map(|decision| self.text(decision));
                if own != inherited {
                    self.conflicts.push(format!(
                        "{} is `{}` ({}), but stays `{}` (the reviewed run)",
                        excerpt(&row.image),
                        excerpt(&own),
                        row.place,
                        excerpt(&inherited)
                    ));
                }
                continue;
            }
            if row.previous.is_some() && self.note_if_stale(&decision, &name) {
                continue;
            }
            self.names.insert(row.id, name);
            by_image.entry(row.id).or_default().push((row, decision));
        }
        let mut decided = HashSet::new();
        for (id, mut all) in by_image {
            let (row, mut decision) = all.remove(0);
            if let Some((other_row, other)) =
                all.iter().find(|(_, other)| other.label != decision.label)
            {
                let [one, other] = [&decision, other].map(|decision| excerpt(&self.text(decision)));
                let image = excerpt(&row.image);
                self.conflicts.push(format!(
                    "{image} is `{one}` ({}) or `{other}` ({})",
                    row.place, other_row.place
                ));
                continue;
            }
            decision.origin = decision
                .origin
                .or_else(|| self.accepted.get(&id)?.origin.clone());
            self.accepted.insert(id, decision);
            decided.insert(id);
        }
        // A row that is used replaces an earlier decision that could not be.
        self.orphaned.retain(|(id, _)| !decided.contains(id));
        self.stale.retain(|(id, _)| !decided.contains(id));
    }

    /// Finds the images that the data lacks, and drops the decisions about those that are nowhere.
    pub(crate) fn locate(&mut self, source: &Source, rows: &[&Row]) -> Result<(), String> {
        let elsewhere = self
            .accepted
            .values()
            .filter(|decision| !self.data.has(decision.id));
        let wanted = Vec::from_iter(elsewhere.filter_map(Decision::addition));
        let mut found =
            locate(wanted.iter().copied(), source).map_err(|error| error.to_string())?;
        let present = wanted.iter().filter(|(id, _)| found.contains_key(id));
        let present: HashSet<_> = present.map(|(_, origin)| &origin.collection).collect();
        if let Some((_, origin)) = wanted
            .iter()
            .find(|(_, origin)| !present.contains(&origin.collection))
        {
            return Err(format!(
                "the decisions label images that are no longer in {}, such as {}: name their place with --unlabelled",
                origin.collection.display(),
                excerpt(&origin.entry)
            ));
        }
        let is_lost = |row: &&Row| {
            !self.data.has(row.id)
                && row.origin.is_none()
                && self
                    .accepted
                    .get(&row.id)
                    .is_some_and(|known| known.origin.is_none())
        };
        if let Some(row) = rows.first().filter(|_| rows.iter().all(is_lost)) {
            return Err(format!(
                "none of the images that the decisions name is in {}, such as {}: they are about other data, or the \
                 images have been edited; review the run again",
                source.data.display(),
                self.names[&row.id]
            ));
        }
        self.accepted.retain(|id, decision| {
            if let (Some(origin), Some((_, collection))) = (&mut decision.origin, found.remove(id))
            {
                origin.collection = collection;
            } else if decision.label.is_some() && !self.data.has(*id) {
                self.missing.push(self.names[id].clone());
                return false;
            }
            true
        });
        Ok(())
    }

    /// Returns the decisions by their paths in the manifest, and the warning about those that are not used.
    pub(crate) fn finish(self) -> (BTreeMap<String, Decision>, Vec<Warning>) {
        let taken: HashSet<&String> = self
            .data
            .manifest
            .files
            .iter()
            .map(|file| &file.path)
            .collect();
        let mut by_path = BTreeMap::new();
        for (id, decision) in &self.accepted {
            for file in self.data.copies(*id) {
                let previous = self.text_in_data(file);
                by_path.insert(
                    file.path.clone(),
                    Decision {
                        previous,
                        origin: None,
                        ..decision.clone()
                    },
                );
            }
            if let Some(origin) = decision.origin.as_ref().filter(|_| !self.data.has(*id)) {
                let folder = if self.data.is_unlabelled { "" } else { ADDED };
                let mut path = plain_path(&format!("{folder}/{}", origin.entry));
                if taken.contains(&path) || by_path.contains_key(&path) || path == folder {
                    path = plain_path(&format!("{folder}/{id}/{}", origin.entry));
                }
                by_path.insert(
                    path,
                    Decision {
                        previous: String::new(),
                        ..decision.clone()
                    },
                );
            }
        }
        let described = |unused: &[(ContentId, String)]| {
            // An earlier decision and a row that repeats it are about one image.
            let mut seen = HashSet::new();
            let distinct = unused.iter().filter(|(id, _)| seen.insert(*id));
            distinct.map(|(_, text)| text.clone()).collect::<Vec<_>>()
        };
        let warnings = [
            warning(
                &described(&self.orphaned),
                "the data no longer has these names",
                "to keep them, restore that name in the data, or replace it in the earlier files of decisions and add \
                 those to --corrections",
            ),
            warning(&self.conflicts, "they conflict", "keep one row for each"),
            warning(
                &described(&self.stale),
                "the labels have changed since the review",
                "review the newest run, or to keep them, give --corrections their rows with the present labels in the \
                 column `previous`",
            ),
            warning(
                &self.missing,
                "the files are gone or have been edited",
                "restore the files",
            ),
        ];
        (by_path, one_per_kind(warnings.into_iter().flatten()))
    }
}

/// Returns a relative path without `.` and `..`, below which a worker may store its download.
fn plain_path(path: &str) -> String {
    Vec::from_iter(
        path.split('/')
            .filter(|part| !["", ".", ".."].contains(part)),
    )
    .join("/")
}

fn warning(unused: &[String], reason: &str, remedy: &str) -> Option<Warning> {
    unused.first()?;
    let cause = format!(
        "the decisions about {} are not used, because {reason}: {}",
        count(unused.len(), "image"),
        first_few(unused)
    );
    Some(Warning::new(WarningKind::UnusedDecisions, cause, remedy).with_count(unused.len()))
}
