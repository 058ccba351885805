//! Finds the classes, labels and targets that have been renamed or merged since the reviewed run.
//!
//! The labels that its images had then and have now are matched as in a comparison of two runs. A run of an older
//! version has not stored its labels, but class folders show them, and decisions record those that they replace.

use std::collections::{BTreeMap, HashMap, HashSet};

use coordinator_core::correspondence::{MIN_IMAGES, match_outputs};
use coordinator_core::event::ListedFile;
use dataset::manifest::DataFile;
use input::class_name;
use input::text::excerpt;
use protocol::{Objective, Targets};

use crate::data::{Data, id_of};
use crate::headings::named_values;
use crate::words::first_few;
use crate::{EarlierRound, Row};

/// The share of images that counts as nearly all. The user may have moved or deleted a few others.
const NEARLY_ALL: f64 = 0.9;

/// The new name of each old one.
pub(crate) type Renames = BTreeMap<String, String>;

/// An image of the reviewed run, and its present file unless that is gone.
type Image<'a> = (&'a ListedFile, Option<&'a DataFile>);

/// An image whose label in the reviewed run's data is known. A class is a target of 1.
struct Witness<'a> {
    file: Option<&'a DataFile>,
    before: Targets,
    /// It is empty if the file is gone.
    after: Targets,
}

/// Where the earlier labels of the images without a decision come from.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Evidence {
    Stored,
    Folders,
    None,
}

pub(crate) fn find(
    earlier: &EarlierRound,
    rows: &[&Row],
    data: &Data,
    objective: Objective,
) -> Renames {
    let classes = &data.manifest.classes;
    let present: HashSet<&String> = classes.iter().collect();
    let mut former: HashSet<&String> = earlier.outputs.iter().collect();
    let new: HashSet<&String> = &present - &former;
    for added in &earlier.corrections.new_outputs {
        former.remove(added);
    }
    let gone: HashSet<&String> = &former - &present;
    let images = earlier_images(earlier, data);
    let (evidence, witnesses) = witnesses(earlier, &images, rows, data, objective);
    let successors = successors(&earlier.outputs, classes, &witnesses, objective);

    let follow = |output: usize, name: &String| {
        let members = || {
            witnesses
                .iter()
                .filter(|witness| has(&witness.before, output))
        };
        let is_confirmed = |successor: &usize| {
            // A list may label images regardless of their folders, so a name that still exists must have lost its folder.
            let has_stayed = |file: &DataFile| {
                evidence == Evidence::Folders
                    && !gone.contains(name)
                    && (!objective.has_classes()
                        || folders(&file.path).any(|folder| folder == name))
            };
            let moved = members()
                .filter(|witness| has(&witness.after, *successor))
                .filter(|witness| !witness.file.is_some_and(has_stayed))
                .count();
            let is_new = new.contains(&classes[*successor]);
            let suffices = if evidence == Evidence::None {
                // The few images of the decisions could not tell a renamed class from one that has been divided.
                moved >= MIN_IMAGES && is_new && gone.contains(name) && new.len() <= gone.len()
            } else {
                moved >= MIN_IMAGES || is_new
            };
            // The few images that remain of a deleted class do not show what it was.
            suffices && 2 * moved > members().count()
        };
        let only_new_class = || {
            let only = *new.iter().next()?;
            let at = classes.iter().position(|class| class == only)?;
            let is_replaced = gone.contains(name)
                && members().all(|witness| has(&witness.after, at))
                && has_earlier_images(only, &images, data);
            is_replaced.then_some(at)
        };
        let is_one_for_one = objective.has_classes() && gone.len() == 1 && new.len() == 1;
        let successor = successors[output].filter(|at| classes[*at] != *name && is_confirmed(at));
        if successor.is_none() && evidence == Evidence::None && is_one_for_one {
            return only_new_class();
        }
        successor
    };
    let outputs = earlier.outputs.iter().enumerate();
    outputs
        .filter(|(_, name)| former.contains(name))
        .filter_map(|(output, name)| Some((name.clone(), classes[follow(output, name)?].clone())))
        .collect()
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
fn earlier_images<'a>(earlier: &'a EarlierRound, data: &'a Data) -> Vec<Image<'a>> {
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

fn folders(path: &str) -> impl Iterator<Item = &str> {
    path.rsplit('/').skip(1)
}

fn one_hot(class: u32) -> Targets {
    [(class, 1.0)].into_iter().collect()
}

fn has(targets: &Targets, output: usize) -> bool {
    targets.get(output as u32).abs() > 0.0
}

/// Returns the `images` whose earlier labels are known.
fn witnesses<'a>(
    earlier: &EarlierRound,
    images: &[Image<'a>],
    rows: &[&Row],
    data: &Data,
    objective: Objective,
) -> (Evidence, Vec<Witness<'a>>) {
    let outputs: HashMap<&str, u32> = earlier
        .outputs
        .iter()
        .map(String::as_str)
        .zip(0..)
        .collect();
    let shown = rows
        .iter()
        .filter_map(|row| Some((row.id, row.previous.as_ref()?)));
    // For these images, the page showed the earlier decision in place of the data's label.
    let inherited = earlier.corrections.decisions.values();
    let inherited = inherited.map(|decision| (decision.id, &decision.previous));
    let labels: HashMap<_, _> = shown.chain(inherited).collect();
    let previous = |(file, present): &Image| {
        let id = id_of(file).or_else(|| data.ids.get(&(*present)?.path).copied())?;
        parse(labels.get(&id)?, &outputs, objective)
    };
    let of_folder = |(file, _): &Image| {
        let class = folders(&file.path).find_map(|folder| outputs.get(folder));
        class.copied().map(one_hot)
    };
    // In a list, some folders may have the names of classes by chance.
    let folders_are_classes = || {
        let checked = images
            .iter()
            .filter_map(|image| Some(previous(image)? == of_folder(image)?));
        let checked: Vec<bool> = checked.collect();
        let agreeing = checked.iter().filter(|agrees| **agrees).count();
        2 * images.iter().filter_map(of_folder).count() > images.len()
            && is_nearly_all(agreeing, checked.len())
    };
    let evidence = if !earlier.labels.is_empty() {
        Evidence::Stored
    } else if objective != Objective::Regression && folders_are_classes() {
        Evidence::Folders
    } else {
        Evidence::None
    };
    let as_targets = |class: u32, targets: &Targets| {
        if objective.has_classes() {
            one_hot(class)
        } else {
            targets.clone()
        }
    };
    let witness = |image: &Image<'a>| {
        let (listed, file) = *image;
        // The run has stored the corrected label of such an image, and not the one in its data.
        let is_decided = earlier.corrections.decisions.contains_key(&listed.path);
        let before = match evidence {
            Evidence::Stored if !is_decided => {
                let (class, targets) = earlier.labels.get(&listed.path)?;
                Some(as_targets(*class, targets))
                    .filter(|targets| targets.fits(earlier.outputs.len()))
            }
            Evidence::Folders => of_folder(image),
            Evidence::Stored | Evidence::None => previous(image),
        };
        let after = file.map(|file| as_targets(file.label, &file.targets));
        Some(Witness {
            file,
            before: before?,
            after: after.unwrap_or_default(),
        })
    };
    (evidence, images.iter().filter_map(witness).collect())
}

/// Reads the `previous` label of a decision as targets of these `outputs`.
fn parse(label: &str, outputs: &HashMap<&str, u32>, objective: Objective) -> Option<Targets> {
    match objective {
        Objective::SingleLabel => outputs.get(label).copied().map(one_hot),
        Objective::MultiLabel => {
            let target = |name: &String| Some((*outputs.get(name.as_str())?, 1.0));
            class_name::split(label).iter().map(target).collect()
        }
        Objective::Regression => {
            let values: HashMap<String, String> = named_values(label).into_iter().collect();
            let target = |(name, output): (&&str, &u32)| {
                let value = values.get(*name).and_then(|value| value.parse().ok());
                (*output, value.unwrap_or(f32::NAN))
            };
            Some(outputs.iter().map(target).collect())
        }
    }
}

/// Returns the `present` output that stands for each `former` one, if there is exactly one.
fn successors(
    former: &[String],
    present: &[String],
    witnesses: &[Witness],
    objective: Objective,
) -> Vec<Option<usize>> {
    let shared: Vec<[&Targets; 2]> = witnesses
        .iter()
        .filter(|witness| witness.file.is_some())
        .map(|witness| [&witness.before, &witness.after])
        .collect();
    let namesakes = class_name::positions(present, former);
    let sizes = [former.len(), present.len()];
    let mut successors = vec![None; former.len()];
    for found in match_outputs(objective, sizes, &namesakes, &shared) {
        let [before, after] = found.outputs;
        if found.is_compared && after.len() == 1 {
            for output in before {
                successors[output] = Some(after[0]);
            }
        }
    }
    successors
}

/// Returns whether a new `class` consists of the reviewed run's images, and no class of its size has left the data.
fn has_earlier_images(class: &str, images: &[Image], data: &Data) -> bool {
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
    part as f64 >= NEARLY_ALL * all as f64
}
