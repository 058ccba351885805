//! Takes the targets from the names of folders.

use std::collections::HashMap;

use input::text::excerpt;
use protocol::{Objective, Targets};
use rayon::prelude::*;
use sha2::{Digest, Sha256};

use crate::manifest::error::counted;
use crate::manifest::groups::Numbers;
use crate::manifest::table::numbers::number;
use crate::manifest::{Manifest, Request};

/// Returns the name and the value of the target that a folder gives to its images.
pub(super) fn target<'a>(folder: &'a str, request: &Request<'a>) -> Result<(&'a str, f32), String> {
    match (request.objective(), number(folder), request.known) {
        (Objective::Regression, Some(value), [only]) => Ok((only, value)),
        (Objective::Regression, Some(value), _) => Ok(("value", value)),
        (Objective::Regression, None, _) => Err(format!(
            "the name of the folder `{}` is not a number, which --task regression needs: name a list of the images \
             and their values with --data, or leave the folder out with --exclude",
            excerpt(folder)
        )),
        _ => Ok((folder, 1.0)),
    }
}

/// Replaces the classes of a manifest by targets.
pub(super) fn set_targets(manifest: &mut Manifest, request: &Request) -> Result<(), String> {
    let (mut outputs, mut targets) = (Numbers::default(), Vec::new());
    let known = request.known.iter();
    let mut unknown = Vec::from_iter(known.map(|name| (outputs.of(name.clone()), f32::NAN)));
    if request.objective() != Objective::Regression {
        unknown.clear();
    }
    for folder in &manifest.classes {
        let (name, value) = target(folder, request)?;
        let output = outputs.of(name.to_owned());
        let others = unknown.iter().copied().filter(|(at, _)| *at != output);
        targets.push(Targets::from_iter(others.chain([(output, value)])));
    }
    for file in &mut manifest.files {
        file.targets = targets[file.label as usize].clone();
    }
    manifest.classes = outputs.into_values();
    Ok(())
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
    let candidates = Vec::from_iter(by_size.filter(differ).flatten());
    let hashed = |at: &usize| Some((*at, Sha256::digest(manifest.read(*at as u32).ok()?)));
    let hashes: Vec<_> = candidates.into_par_iter().filter_map(hashed).collect();
    let (files, mut firsts) = (&mut manifest.files, HashMap::new());
    let mut kept = vec![true; files.len()];
    for (at, hash) in hashes {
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
