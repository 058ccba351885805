//! Turns the decisions that a person has saved from the page of `coordinator review` into [`Annotations`].
//!
//! ```text
//! CSV files ─▶ file ─▶ versions ─▶ labels ─▶ merge ──────────▶ sides ─▶ Annotations
//!              rows    the last    checked   one decision      the split of the
//!                      saved ones  names     for each image    reviewed run
//! ```
//!
//! `numbers` reads the values of a regression, and `suspects` warns of implausible ones. `renames` finds the names that
//! the data has changed since the review.
//!
//! Decisions name an image by its content, and corrections by its path in the data as it is now. Each error is one line
//! for the user.

mod data;
mod file;
mod headings;
mod labels;
mod merge;
mod numbers;
mod renames;
mod sides;
mod suspects;
#[cfg(test)]
mod tests;
mod versions;
mod words;

use std::collections::{HashMap, HashSet};

use coordinator_core::event::ListedFile;
use coordinator_core::split::Set;
use coordinator_core::words::count;
use data::Data;
use dataset::manifest::Source;
use dataset::manifest::annotations::{Annotations, ReviewedRun};
pub use file::{DecisionFile, Row};
use merge::Merge;
use protocol::warning::Warning;
use protocol::{Objective, Targets};

/// What the reviewed run hands on to the next round.
pub struct EarlierRound {
    pub run: ReviewedRun,
    /// Its classes, labels or targets.
    pub outputs: Vec<String>,
    pub images: Vec<(ListedFile, Set)>,
    /// The class and the targets with which each path has trained. Runs of older versions have not stored them.
    pub labels: HashMap<String, (u32, Targets)>,
    /// The corrections with which it trained. They are empty in the first round.
    pub corrections: Annotations,
}

#[derive(Debug)]
pub struct Resolved {
    pub corrections: Annotations,
    pub notes: Vec<String>,
    pub warnings: Vec<Warning>,
}

/// Applies the decisions of the `earlier` round and then those in `files` to the data of `source`.
pub fn resolve(
    mut files: Vec<DecisionFile>,
    earlier: Option<&EarlierRound>,
    source: &Source,
) -> Result<Resolved, String> {
    let objective = source.layout.objective();
    if let Some(file) = files.iter().find(|file| file.objective != objective) {
        return Err(format!(
            "{} has decisions for --task {}, but this run's task is {objective}",
            file.name, file.objective
        ));
    }
    let replaced = versions::keep_latest(&mut files);
    if files.iter().all(|file| file.rows.is_empty()) {
        return Err(
            "the last saved state of the review has no decisions: decide on some images, and save it again".to_owned(),
        );
    }
    let (mut resolved, data) = merge_rounds(&files, earlier, source)?;
    resolved.notes.splice(1..1, replaced);
    if let Some(earlier) = earlier {
        resolved.corrections.reviewed = Some(earlier.run.clone());
        let note = sides::keep(&mut resolved.corrections, earlier, &data, source)?;
        resolved.notes.push(note);
    }
    Ok(resolved)
}

/// Applies the decisions of the `earlier` run to today's data, for a run that starts from its weights. That run divides
/// new images too, so the result does not fix the split.
pub fn inherit(earlier: &EarlierRound, source: &Source) -> Result<Resolved, String> {
    let (mut resolved, _) = merge_rounds(&[], Some(earlier), source)?;
    resolved
        .corrections
        .files
        .clone_from(&earlier.corrections.files);
    Ok(resolved)
}

/// Returns the labels after all rounds, without a split, and the data that they were matched with.
fn merge_rounds(
    files: &[DecisionFile],
    earlier: Option<&EarlierRound>,
    source: &Source,
) -> Result<(Resolved, Data), String> {
    let objective = source.layout.objective();
    let rows = Vec::from_iter(files.iter().flat_map(|file| &file.rows));
    let data = Data::read(source, &rows, earlier)?;
    let none = Annotations::default();
    let inherited = earlier.map_or(&none, |earlier| &earlier.corrections);
    let renames = earlier
        .map(|earlier| renames::find(earlier, &rows, &data, objective))
        .unwrap_or_default();
    let renamed = renames::note(&renames);
    let mut names = labels::Names::new(&data.manifest.classes, &inherited.new_outputs, renames);
    let proposed = names.decisions(files)?;
    let far_values = match objective {
        Objective::Regression => suspects::far_values(&rows, &proposed, &data.manifest),
        _ => None,
    };

    let mut merge = Merge::new(&data, objective);
    merge.inherit(inherited, &names);
    merge.add(&rows, proposed, earlier.map(|earlier| &earlier.run));
    merge.locate(source, &rows)?;
    let (decisions, mut warnings) = merge.finish();
    warnings.extend(data.unused_labels(source, &rows, inherited));
    warnings.extend(suspects::changed_confirmations(&rows));
    warnings.extend(far_values);

    let labels = decisions
        .values()
        .filter_map(|decision| decision.label.as_ref());
    let corrections = Annotations {
        files: files.iter().map(|file| file.id).collect(),
        is_data_unlabelled: data.is_unlabelled,
        new_outputs: names.new_among(&HashSet::from_iter(labels.flat_map(|label| label.names()))),
        decisions,
        ..Annotations::default()
    };
    let mut notes = vec![summary(&corrections, objective)];
    if !inherited.decisions.is_empty() {
        notes[0] += " (all rounds together)";
    }
    notes.extend(renamed);
    if data.is_unlabelled {
        notes.push("data: the images and their labels are those of the decisions alone".to_owned());
    }
    Ok((
        Resolved {
            corrections,
            notes,
            warnings,
        },
        data,
    ))
}

/// Counts the decisions of all rounds by their effect.
pub fn summary(corrections: &Annotations, objective: Objective) -> String {
    let [mut corrected, mut confirmed, mut added, mut unusable] = [0; 4];
    for decision in corrections.decisions.values() {
        match &decision.label {
            None => unusable += 1,
            Some(_) if decision.origin.is_some() => added += 1,
            Some(label) if label.text(objective) == decision.previous => confirmed += 1,
            Some(_) => corrected += 1,
        }
    }
    let mut line = format!(
        "corrections: {} corrected, {confirmed} confirmed, {} added, {unusable} unusable",
        count(corrected, "label"),
        count(added, "image")
    );
    if !corrections.new_outputs.is_empty() {
        line += &format!(
            "; new: {}",
            coordinator_core::words::few(&corrections.new_outputs)
        );
    }
    line
}
