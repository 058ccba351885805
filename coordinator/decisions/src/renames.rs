//! Finds the classes, labels and targets that have been renamed or merged since the reviewed run.
//!
//! The present labels of the images that had a name show what has become of it. A run of an older version has not
//! stored which images those are, but their paths name their class folders, and decisions record the labels that they
//! replace.

use std::collections::{BTreeMap, HashMap, HashSet};

use coordinator_core::event::ListedFile;
use dataset::manifest::DataFile;
use dataset::manifest::corrections::Label;
use input::class_name;
use input::text::excerpt;
use protocol::Objective;

use crate::data::{Data, id_of};
use crate::headings::named_values;
use crate::words::first_few;
use crate::{EarlierRound, Row};

/// The share of a name's images that must have the same new name. The user may have moved or deleted a few others.
const AGREEMENT: f64 = 0.9;

/// The new name of each old one.
pub(crate) type Renames = BTreeMap<String, String>;

/// An image that had a name: its file unless that is gone, and the name's value, which is 1 for a class or a label.
type Witness<'a> = (Option<&'a DataFile>, f32);

pub(crate) fn find(
    earlier: &EarlierRound,
    rows: &[&Row],
    data: &Data,
    objective: Objective,
) -> Renames {
    let present: HashSet<&String> = data.manifest.classes.iter().collect();
    let mut former: HashSet<&String> = earlier.outputs.iter().collect();
    let new: HashSet<&String> = &present - &former;
    for added in &earlier.corrections.new_outputs {
        former.remove(added);
    }
    let gone: HashSet<&String> = &former - &present;
    if gone.is_empty() && !objective.has_classes() {
        return Renames::new();
    }
    let images = earlier_images(earlier, data);
    let members = if earlier.labels.is_empty() {
        by_folder(&images, &former, &gone, objective)
    } else {
        by_stored_label(earlier, &images, &gone, objective)
    };
    let in_decisions = by_previous_label(earlier, rows, data, objective);

    let mut renames = Renames::new();
    for name in former {
        let successor = |witnesses: &[Witness], is_eligible: &dyn Fn(&String) -> bool| {
            common_name(witnesses, data, objective, is_eligible)
        };
        let is_new = |other: &String| new.contains(other);
        let found = if let Some(witnesses) = members.get(name.as_str()) {
            // A whole class also shows a merger, and a name that another class has taken over. If the name still exists,
            // the images of the decisions must have left it too.
            let decided = in_decisions.get(name).filter(|_| !gone.contains(name));
            let witnesses = [witnesses.as_slice(), decided.map_or(&[], Vec::as_slice)].concat();
            successor(&witnesses, &|other| {
                objective.has_classes() || is_new(other)
            })
        } else if gone.contains(name) && new.len() <= gone.len() {
            // The few images of the decisions could not tell a renamed class from one that has been divided.
            let decided = in_decisions.get(name);
            let decided = decided.and_then(|witnesses| successor(witnesses, &is_new));
            decided.or_else(|| {
                let only = new.iter().next().filter(|_| gone.len() == 1)?;
                (objective.has_classes() && has_earlier_images(only, &images, data))
                    .then(|| (*only).clone())
            })
        } else {
            None
        };
        if let Some(found) = found.filter(|found| found != name) {
            renames.insert(name.clone(), found);
        }
    }
    renames
}

pub(crate) fn note(renames: &Renames) -> Option<String> {
    let describe =
        |(old, new): (&String, &String)| format!("`{}` is now `{}`", excerpt(old), excerpt(new));
    let changes: Vec<String> = renames.iter().map(describe).collect();
    changes.first()?;
    Some(format!(
        "corrections: the decisions follow the names in the data, where {}",
        first_few(&changes)
    ))
}

/// Pairs each image that the reviewed run had from the data with its present file.
fn earlier_images<'a>(
    earlier: &'a EarlierRound,
    data: &'a Data,
) -> Vec<(&'a ListedFile, Option<&'a DataFile>)> {
    let files = data.manifest.files.iter();
    let by_path: HashMap<&String, &DataFile> = files.map(|file| (&file.path, file)).collect();
    let is_added = |file: &ListedFile| {
        let decision = earlier.corrections.decisions.get(&file.path);
        decision.is_some_and(|decision| decision.origin.is_some())
    };
    let present = |file: &ListedFile| {
        let id = id_of(file);
        let is_same = |present: &&DataFile| {
            let ids = data.ids.get(&present.path).copied().zip(id);
            present.size == file.size && ids.is_none_or(|(one, other)| one == other)
        };
        let in_place = by_path.get(&file.path).copied().filter(is_same);
        in_place.or_else(|| data.copies(id?).next())
    };
    let own = earlier.images.iter().filter(|(file, _)| !is_added(file));
    own.map(|(file, _)| (file, present(file))).collect()
}

/// Returns the images that had each class, or each label or target that is `gone`, and no decision.
fn by_stored_label<'a>(
    earlier: &'a EarlierRound,
    images: &[(&ListedFile, Option<&'a DataFile>)],
    gone: &HashSet<&String>,
    objective: Objective,
) -> HashMap<&'a str, Vec<Witness<'a>>> {
    let outputs = earlier.outputs.iter().zip(0..);
    let gone: Vec<(&String, u32)> = outputs.filter(|(name, _)| gone.contains(name)).collect();
    let mut witnesses: HashMap<&str, Vec<Witness>> = HashMap::new();
    for (file, present) in images {
        let is_decided = earlier.corrections.decisions.contains_key(&file.path);
        let Some((class, targets)) = earlier.labels.get(&file.path).filter(|_| !is_decided) else {
            continue;
        };
        let mut add =
            |name: &'a str, value| witnesses.entry(name).or_default().push((*present, value));
        if !objective.has_classes() {
            for (name, output) in &gone {
                let value = targets.get(*output);
                if value > 0.0 || objective == Objective::Regression && !value.is_nan() {
                    add(name, value);
                }
            }
        } else if let Some(name) = earlier.outputs.get(*class as usize) {
            add(name, 1.0);
        }
    }
    witnesses
}

fn folders(path: &str) -> impl Iterator<Item = &str> {
    path.rsplit('/').skip(1)
}

/// Returns the images that lay in a folder with each of the `former` names.
fn by_folder<'a>(
    images: &[(&'a ListedFile, Option<&'a DataFile>)],
    former: &HashSet<&String>,
    gone: &HashSet<&String>,
    objective: Objective,
) -> HashMap<&'a str, Vec<Witness<'a>>> {
    let is_gone: HashMap<&str, bool> = former
        .iter()
        .map(|name| (name.as_str(), gone.contains(name)))
        .filter(|(_, is_gone)| match objective {
            Objective::SingleLabel => true,
            Objective::MultiLabel => *is_gone,
            Objective::Regression => false,
        })
        .collect();
    let mut witnesses: HashMap<&str, Vec<Witness>> = HashMap::new();
    for (earlier, present) in images {
        for folder in folders(&earlier.path) {
            if let Some(is_gone) = is_gone.get(folder) {
                // A class that still exists has changed its name only if its images have left its folder, because a
                // list may label them regardless of their folders.
                let counts =
                    |file: &&DataFile| *is_gone || folders(&file.path).all(|other| other != folder);
                let witness = (present.filter(counts), 1.0);
                witnesses.entry(folder).or_default().push(witness);
            }
        }
    }
    witnesses
}

/// Returns the images that had each name in the data, according to the decisions.
fn by_previous_label<'a>(
    earlier: &EarlierRound,
    rows: &[&Row],
    data: &'a Data,
    objective: Objective,
) -> HashMap<String, Vec<Witness<'a>>> {
    let mut labels = HashMap::new();
    labels.extend(
        rows.iter()
            .filter_map(|row| Some((row.id, row.previous.as_ref()?))),
    );
    // For these images, the page showed the earlier decision in place of the data's label.
    let inherited = earlier.corrections.decisions.values();
    labels.extend(inherited.map(|decision| (decision.id, &decision.previous)));
    let mut witnesses: HashMap<String, Vec<Witness>> = HashMap::new();
    for (id, label) in labels {
        let Some(file) = data.copies(id).next() else {
            continue;
        };
        let values = match objective {
            Objective::SingleLabel => vec![(label.clone(), 1.0)],
            Objective::MultiLabel => {
                let names = class_name::split(label).into_iter();
                names.map(|name| (name, 1.0)).collect()
            }
            Objective::Regression => {
                let values = named_values(label).into_iter();
                values
                    .filter_map(|(name, value)| Some((name, value.parse().ok()?)))
                    .collect()
            }
        };
        for (name, value) in values {
            witnesses.entry(name).or_default().push((Some(file), value));
        }
    }
    witnesses
}

/// Returns the eligible name under which nearly all `witnesses` now have their value, if there is exactly one.
fn common_name(
    witnesses: &[Witness],
    data: &Data,
    objective: Objective,
    is_eligible: &dyn Fn(&String) -> bool,
) -> Option<String> {
    let mut votes: HashMap<String, usize> = HashMap::new();
    for (file, value) in witnesses {
        let Some(file) = file else { continue };
        match Label::new(objective, &data.manifest.classes, file.label, &file.targets) {
            Label::Class(name) => *votes.entry(name).or_default() += 1,
            Label::Targets(values) => {
                for (name, _) in values.into_iter().filter(|(_, other)| other == value) {
                    *votes.entry(name).or_default() += 1;
                }
            }
        }
    }
    votes.retain(|name, votes| is_eligible(name) && is_nearly_all(*votes, witnesses.len()));
    let mut names = votes.into_keys();
    names.next().filter(|_| names.next().is_none())
}

/// Returns whether a new `class` consists of the reviewed run's images, and no class of its size has left the data.
fn has_earlier_images(
    class: &str,
    images: &[(&ListedFile, Option<&DataFile>)],
    data: &Data,
) -> bool {
    let is_member = |file: &&DataFile| data.manifest.classes[file.label as usize] == class;
    let members = data.manifest.files.iter().filter(is_member).count();
    let known = images
        .iter()
        .filter_map(|(_, file)| file.filter(is_member))
        .count();
    let lost = images.iter().filter(|(_, file)| file.is_none()).count();
    is_nearly_all(known, members + lost)
}

fn is_nearly_all(part: usize, all: usize) -> bool {
    part as f64 >= AGREEMENT * all as f64
}
