//! Reads a directory, or one in a zip file, that holds the files of an unpacked WebDataset shard.

use std::io;
use std::path::Path;

use input::file_name::{to_path, to_text};

use super::error::Result;
use super::form::ShardFiles;
use super::names::are_storage;
use super::shards::{self, Shard, Shards};
use super::table::sidecars;
use super::tree::Tree;
use super::walk::SkippedFiles;
use super::{Archived, ListingRequest, Manifest, Source, unpacked};
use crate::archive::{Entry, Listing};
use crate::extension::{extension, is_image};
use crate::image_file::{Archive, Extent, Packing};
use crate::storage;

/// Returns `other`, the result of reading class folders and lists, unless it found no classes and the files beside
/// the images have the labels.
pub(super) fn read(
    tree: &Tree,
    request: &ListingRequest,
    inner: &Source,
    other: Result<Manifest>,
) -> Result<Manifest> {
    let is_labelled_otherwise = |found: &Manifest| {
        let statistics = || format!("{}{}", found.classes[0], unpacked::STATISTICS);
        !found.reading.lists.is_empty()
            || !are_storage(&found.classes) && tree.size(&inner.data.join(statistics())).is_none()
    };
    if !request.reads_containers_alike()
        || inner.layout.classes_from.is_some()
        || other.as_ref().is_ok_and(is_labelled_otherwise)
    {
        return other;
    }
    let Some(data) = as_shard(tree, request, &inner.data, inner.validation.as_deref()) else {
        return other;
    };
    let validation = inner.validation.as_deref();
    let validation = validation.and_then(|validation| as_shard(tree, request, validation, None));
    if validation.is_none() && inner.validation.is_some() {
        return other;
    }
    let mut manifest = shards::read(request, &tree.exclusion, data, validation)?;
    manifest.archived = Archived::default();
    manifest.reading.layout = "images with .cls or .json files";
    Ok(manifest)
}

/// Lists `folder`, without the directory `beside`, as a shard if most of its images have labels. The tree locates
/// the bytes of the images, so the extents are empty.
fn as_shard(
    tree: &Tree,
    request: &ListingRequest,
    folder: &Path,
    beside: Option<&Path>,
) -> Option<Shards> {
    let is_wanted =
        |name: &str| is_image(name) || ["cls", "json"].contains(&extension(name).as_str());
    let mut files = SkippedFiles::default()
        .walk_for(tree, folder, is_wanted)
        .ok()?;
    let inside = beside.and_then(|beside| beside.strip_prefix(folder).ok());
    files.retain(|(name, _)| inside.is_none_or(|inside| !Path::new(name).starts_with(inside)));
    let extent = Extent {
        offset: 0,
        length: 0,
        packing: Packing::Tar,
    };
    let entry = |(name, size)| Entry { name, size, extent };
    let entries = Vec::from_iter(files.into_iter().map(entry));
    let layout = &request.source.layout;
    let content = |entry: &Entry, _| {
        tree.read(&folder.join(to_path(&entry.name)))
            .map_err(io::Error::other)
    };
    if bucket::is_url(folder) {
        // This fills the cache, from which they are then read one by one.
        let sidecars = Vec::from_iter(entries.iter().filter(|entry| !is_image(&entry.name)));
        storage::read_each(&sidecars, |entry| {
            drop(storage::read(&folder.join(&entry.name)))
        });
    }
    let table = sidecars::read(&entries, Some(request), content).ok()?;
    let (column, absent) = match &layout.label_column {
        _ if sidecars::has_targets(&table, request) => (table.names.len() - 1, sidecars::ABSENT),
        Some(name) => (table.find(name)?, ""),
        None => (table.labels?, ""),
    };
    let labelled = table.cells(column).filter(|cell| *cell != absent).count();
    let is_labelled = column > 0 && 2 * labelled > table.records.len();
    let archive = Archive {
        path: to_text(folder.as_os_str()),
        length: 0,
    };
    let shards = Shards {
        files: ShardFiles::new(folder, vec![String::new()]),
        shards: vec![Shard::with_sidecars(Listing::new(archive, entries), table)],
        are_parquet: false,
    };
    (is_labelled && !unpacked::are_folders(&shards, request)).then_some(shards)
}
