//! Takes the targets from the names of folders.

use std::collections::HashMap;

use input::class_name;
use input::text::excerpt;
use protocol::Targets;
use sha2::{Digest, Sha256};

use crate::manifest::Manifest;
use crate::manifest::error::counted;
use crate::manifest::groups::Numbers;
use crate::manifest::table::numbers::number;
use crate::storage;

/// Returns the name and the value of the target that a folder gives to its images, for a model with `known` targets.
pub(super) fn value<'a>(folder: &str, known: &'a [String]) -> Result<(&'a str, f32), String> {
    match (number(folder), known) {
        (Some(value), [only]) => Ok((only, value)),
        (Some(value), _) => Ok(("value", value)),
        (None, _) => Err(format!(
            "the name of the folder `{}` is not a number, which --task regression needs: name a list of the images \
             and their values with --data, or leave the folder out with --exclude",
            excerpt(folder)
        )),
    }
}

/// Replaces the classes of a manifest by labels of the same names.
pub(super) fn set_labels(manifest: &mut Manifest, known: &[String]) {
    let mut folders = manifest.classes.clone();
    class_name::spell_like(known, &mut folders);
    let labels = folders.iter().map(|folder| (folder.as_str(), 1.0));
    set_targets(manifest, labels.collect(), known, 0.0);
}

/// Replaces the classes of a manifest by the numbers that they are.
pub(super) fn set_numbers(manifest: &mut Manifest, known: &[String]) -> Result<(), String> {
    let values = manifest.classes.iter().map(|folder| value(folder, known));
    let values = values.collect::<Result<_, _>>()?;
    set_targets(manifest, values, known, f32::NAN);
    Ok(())
}

/// Gives the images of each class one of the named `values`, and the value `absent` for the other `known` outputs.
fn set_targets(manifest: &mut Manifest, values: Vec<(&str, f32)>, known: &[String], absent: f32) {
    let (mut outputs, mut targets) = (Numbers::default(), Vec::new());
    let known = Vec::from_iter(known.iter().map(|name| (outputs.of(name.clone()), absent)));
    for (name, value) in values {
        let output = outputs.of(name.to_owned());
        let others = known.iter().copied().filter(|(at, _)| *at != output);
        targets.push(Targets::from_iter(others.chain([(output, value)])));
    }
    for file in &mut manifest.files {
        file.targets = targets[file.label as usize].clone();
    }
    manifest.classes = outputs.into_values();
}

/// Keeps the first of the files of one split that have the same content, and gives it the labels of all.
pub(super) fn merge_copies(manifest: &mut Manifest) {
    let files = &manifest.files;
    let key = |at: &usize| (files[*at].part, files[*at].size);
    let mut order = Vec::from_iter((0..files.len()).filter(|at| files[*at].size > 0));
    order.sort_by_key(key);
    // Only files that share their size with a file of another label are read.
    let differ = |same: &&[usize]| {
        same.iter()
            .any(|at| files[*at].targets != files[same[0]].targets)
    };
    let by_size = order.chunk_by(|one, other| key(one) == key(other));
    let candidates = Vec::from_iter(by_size.filter(differ).flatten().copied());
    let hashed = |at: &usize| Some((*at, Sha256::digest(manifest.read(*at as u32).ok()?)));
    let hashes = storage::read_each(&candidates, hashed);
    let (files, mut firsts) = (&mut manifest.files, HashMap::new());
    let mut kept = vec![true; files.len()];
    for (at, hash) in hashes.into_iter().flatten() {
        let first = *firsts.entry((files[at].part, hash)).or_insert(at);
        let both = files[first].targets.iter().chain(files[at].targets.iter());
        files[first].targets = both.collect();
        kept[at] = first == at;
    }
    let mut kept = kept.into_iter();
    manifest.retain(|_| kept.next() == Some(true));
    let labels = manifest.files.iter().map(|file| file.targets.iter().len());
    let several = labels.filter(|count| *count > 1).count();
    manifest.notes.push(format!(
        "the labels are the folders, and identical files in several of them give several labels to {}",
        counted(&several, "image")
    ));
}
