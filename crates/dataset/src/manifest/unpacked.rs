//! Decides whether tar files are WebDataset shards or packed folders, and where their entries would be unpacked.

use std::collections::{HashMap, HashSet};

use input::text::excerpt;
use settings::layout::ClassesFrom;

use super::ListingRequest;
use super::form::split_of;
use super::names::{are_storage, folder_and_name, is_storage, words};
use super::shards::{Shard, Shards};
use super::table::folders::top_level;
use super::table::sidecars::has_targets;
use crate::archive::{ArchiveError, Listing};
use crate::extension::is_image;

/// The end of the name of the file that img2dataset writes beside each of its numbered folders.
pub(super) const STATISTICS: &str = "_stats.json";

/// Whether the shards are read like the folder that unpacking them would give.
pub(super) fn are_folders(shards: &Shards, request: &ListingRequest) -> bool {
    let (names, all, layout) = (&shards.files.names, &shards.shards, &request.source.layout);
    let entries = || all.iter().flat_map(|shard| &shard.listing.entries);
    let has_folders = entries().any(|entry| entry.name.contains('/'));
    let is_labelled = all.iter().any(|shard| shard.table.labels.is_some());
    if shards.are_parquet || !request.reads_containers_alike() {
        return !shards.are_parquet && all.len() == 1 && has_folders && !is_labelled;
    }
    let has_column = |name: &String| all.iter().any(|shard| shard.table.names.contains(name));
    if layout.label_column.as_ref().is_some_and(has_column)
        || all.iter().any(|shard| has_targets(&shard.table, request))
    {
        return false;
    }
    let are_named = all.len() > 1 && are_named(names);
    match layout.classes_from {
        Some(from) if from != ClassesFrom::List => has_folders || are_named || !is_labelled,
        _ if is_labelled => {
            let has_cls = entries().any(|entry| entry.name.ends_with(".cls"));
            (all.len() == 1 || are_named) && !has_cls && folders_differ(all)
        }
        _ => {
            let others = [".csv", ".tsv", ".jsonl", ".parquet", ".tar", ".zip"];
            let is_not_of_a_shard = |name: &str| others.iter().any(|suffix| name.ends_with(suffix));
            has_folders
                || are_named
                || all.len() == 1 && entries().any(|entry| is_not_of_a_shard(&entry.name))
        }
    }
}

/// Returns a note if the labels of a tar file contradict what looks like its class folders.
pub(super) fn unused_folders(shards: &Shards) -> Option<String> {
    let note = "the labels are those beside the images, and not the folders; --classes-from folders takes the folders";
    let is_one_tar = !shards.are_parquet && shards.shards.len() == 1;
    (is_one_tar && folders_differ(&shards.shards)).then(|| note.to_owned())
}

/// Whether the images lie in class folders that divide them otherwise than their labels do, or into splits.
fn folders_differ(shards: &[Shard]) -> bool {
    let mut entries = shards.iter().flat_map(|shard| &shard.listing.entries);
    let first_statistics = format!("00000{STATISTICS}");
    if entries.any(|entry| entry.name.ends_with(&first_statistics)) {
        return false;
    }
    let images = shards
        .iter()
        .flat_map(|shard| shard.table.cells(0).zip(shard.table.cells(1)));
    let images: Vec<(&str, &str)> = images.filter(|(path, _)| path.contains('/')).collect();
    let is_deep =
        |(path, label): &&(&str, &str)| !label.is_empty() || path.matches('/').count() > 1;
    let level = top_level(images.iter().filter(is_deep).map(|(path, _)| *path));
    let (mut pairs, mut splits) = (HashSet::new(), HashSet::new());
    for (path, label) in &images {
        let mut folders = folder_and_name(path).0.split('/');
        splits.extend(folders.clone().take(level).find_map(split_of));
        pairs.extend(folders.nth(level).map(|folder| (folder, *label)));
    }
    let (folders, labels): (HashSet<&str>, HashSet<&str>) = pairs.iter().copied().unzip();
    let classes: Vec<String> = folders.iter().map(|folder| (*folder).to_owned()).collect();
    let are_classes = classes.len() > 1 && classes.len() < images.len() && !are_storage(&classes);
    let agree = pairs.len() == folders.len() && pairs.len() == labels.len() && !labels.contains("");
    are_classes && (!agree || shards.len() == 1 && splits.len() > 1)
}

fn stem(name: &str) -> &str {
    super::names::stem(folder_and_name(name).1)
}

/// Whether the files are named after classes or splits, rather than numbered like `shard-01.tar`.
fn are_named(names: &[String]) -> bool {
    let mut stems = HashMap::new();
    names.iter().map(|name| stem(name)).all(|stem| {
        // ImageNet names its classes like `n01440764`.
        let is_synset =
            stem.len() == 9 && stem.starts_with('n') && stem[1..].parse::<u32>().is_ok();
        let words = words(stem);
        is_synset || !words.is_empty() && *stems.entry(words).or_insert(stem) == stem
    })
}

/// Returns the listings, with each entry under its path below the folder of several tar files. A file with a name
/// is a folder of that name, and numbered files are the pieces of one folder, unless they have no folders.
pub(super) fn listings(shards: Shards) -> Result<Vec<Listing>, ArchiveError> {
    let (names, are_named) = (&shards.files.names, are_named(&shards.files.names));
    let mut listings: Vec<Listing> = shards
        .shards
        .into_iter()
        .map(|shard| shard.listing)
        .collect();
    for (listing, name) in listings.iter_mut().zip(names).filter(|_| names.len() > 1) {
        let (stem, entries) = (stem(name), &mut listing.entries);
        let tops: HashSet<_> = entries
            .iter()
            .map(|entry| Some(entry.name.split_once('/')?.0))
            .collect();
        let only = tops.iter().find_map(|top| top.filter(|_| tops.len() == 1));
        let wraps = only.filter(|top| top.eq_ignore_ascii_case(stem) || is_storage(top));
        let (folder, skipped) = match split_of(stem) {
            _ if are_named || tops.iter().all(Option::is_none) => (format!("{stem}/"), wraps),
            Some(part) => (format!("{part:?}/").to_lowercase(), wraps),
            None => (String::new(), None),
        };
        let skipped = skipped.map_or(0, |top| top.len() + 1);
        let above = &name[..name.len() - folder_and_name(name).1.len()];
        for entry in entries {
            entry.name = format!("{above}{folder}{}", &entry.name[skipped..]);
        }
    }
    let mut holders = HashMap::new();
    for (listing, name) in listings.iter().zip(names).filter(|_| names.len() > 1) {
        for image in listing.entries.iter().filter(|entry| is_image(&entry.name)) {
            if let Some(other) = holders
                .insert(&image.name, name)
                .filter(|holder| *holder != name)
            {
                let image = excerpt(&image.name);
                let what = format!(
                    "holds `{image}` in both {other} and {name}: give each image its own path"
                );
                return Err(ArchiveError::Content(what));
            }
        }
    }
    Ok(listings)
}
