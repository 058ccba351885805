//! Opens the archives and shards of a source, and hands them to the listing that fits their content.

use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};

use rayon::prelude::*;
use settings::layout::ClassesFrom;

use super::error::{ManifestError, Result, failed, in_archive};
use super::exclusion::Exclusion;
use super::form::{self, Form, ShardFiles};
use super::layout::{DATA, VALIDATION, below_top_folders};
use super::shards::{self, Shard, Shards};
use super::table::{parquet, sidecars};
use super::tree::Tree;
use super::walk::SkippedFiles;
use super::{
    Archived, ListingRequest, MAX_FILES, Manifest, Rules, Source, arrays, channels, detection,
    folder, groups, leaves, list, loose, masks, selection, unpacked, walk,
};
use crate::archive::convert::Conversion;
use crate::archive::parquet::Parquet;
use crate::archive::zip::Names;
use crate::archive::{ArchiveError, Entry, Format, Listing, tar, zip};
use crate::extension::is_image;
use crate::storage::{self, File};

/// The number of shards that are indexed at once. Indexing waits for small reads, so this may exceed the
/// number of processors.
const INDEXED_AT_ONCE: usize = 16;
/// The maximum number of parquet files that are converted at once. Each has a page of images in memory.
const CONVERTED_AT_ONCE: usize = 4;

enum Opened {
    /// A directory of the [`Tree`].
    Folder(PathBuf),
    Shards(Shards),
}

pub(super) fn read(request: &ListingRequest) -> Result<Manifest> {
    let source = request.source;
    let mut tree = Tree::without(Exclusion::of(source, request.is_current())?);
    tree.tells_forms_apart = !request.is_current();
    tree.companions = source.companions;
    tree.shows_outputs = request.accepts_namesakes();
    tree.goes_by_extension = request.rules >= Rules::ByExtension;
    let mut manifest = if list::is_list(&source.data) {
        for file in [&source.data].into_iter().chain(&source.validation) {
            mount_holder(&mut tree, file, names(request))?;
        }
        list::read(&tree, request).map(|mut manifest| {
            list::splits::of_list(&tree, request, &mut manifest);
            list::unused::name(&tree, request, &source.data, &mut manifest);
            manifest.add_notes(masks::warning(&manifest, &tree.exclusion));
            manifest
        })
    } else {
        unlisted(&mut tree, request).map_err(|error| arrays::explain(error, &tree, &source.data))
    }
    .map_err(|error| tree.exclusion.explain(error).with(tree.note.clone()))?;
    manifest.notes.extend(tree.note.clone());
    // A list says itself which files are data.
    let skipped = tree.outputs_note().filter(|_| !list::is_list(&source.data));
    manifest.notes.extend(skipped);
    manifest
        .notes
        .extend(source.paths().filter_map(storage::note));
    selection::apply(&mut manifest, &tree.exclusion, request)?;
    let archives = tree.archives.clone();
    if !archives.is_empty() {
        let extent = |index| tree.extent(&manifest.location(index)?);
        let extents = (0..manifest.files.len() as u32).map(extent).collect();
        manifest.archived = Archived { archives, extents };
    }
    if manifest.reading.groups_from.is_none() && !source.layout.ignores_groups() {
        groups::by_patient(&mut manifest);
    }
    manifest.add_notes(channels::warning(&manifest, &tree));
    (request.task().finish)(&mut manifest, request)?;
    Ok(manifest)
}

/// Mounts the archive that holds `file`, if there is one.
pub(super) fn mount_holder(tree: &mut Tree, file: &Path, names: Names) -> Result<()> {
    if !storage::exists(file)
        && let Form::Archived(archive, format) = form::of(file)?
    {
        tree.mount(&archive, vec![list(&archive, format, usize::MAX, names)?]);
    }
    Ok(())
}

/// Lists a source that is not itself a list.
fn unlisted(tree: &mut Tree, request: &ListingRequest) -> Result<Manifest> {
    let source = request.source;
    let mut open = |path: &Path, flag| open(path, flag, request, tree);
    let data = open(&source.data, DATA)?;
    let validation = source.validation.as_deref();
    let validation = validation.map(|path| open(path, VALIDATION)).transpose()?;
    let is_folder = |opened: &Opened| match opened {
        Opened::Folder(_) => true,
        Opened::Shards(shards) => unpacked::are_folders(shards, request),
    };
    let are_folders = is_folder(&data) && validation.as_ref().is_none_or(is_folder);
    if !are_folders {
        let shards = |opened| match opened {
            Opened::Shards(shards) => Ok(shards),
            Opened::Folder(_) => Err(ManifestError::DifferentKinds),
        };
        let (data, validation) = (shards(data)?, validation.map(shards).transpose()?);
        if !data.are_parquet && source.layout.path_column.is_some() {
            selection::refuse_columns(request, "the images of a tar file are in no column")?;
        }
        tree.note = unpacked::unused_folders(&data);
        return shards::read(request, &tree.exclusion, data, validation);
    }
    let data = mount(tree, data, &source.data)?;
    let validation = validation.zip(source.validation.as_ref());
    let validation = validation
        .map(|(opened, path)| mount(tree, opened, path))
        .transpose()?;
    let inner = Source {
        data,
        validation,
        ..source.clone()
    };
    let found = of_folders(tree, request, &inner);
    loose::read(tree, request, &inner, found).map_err(|error| {
        let mut skipped = SkippedFiles::default();
        let note = match skipped.walk(tree, &inner.data) {
            Ok(images) if images.is_empty() && skipped.has_archives() => Some(format!(
                "it holds no images but {}: zip files in a folder, and archives in an archive, must be unpacked \
                 or named one at a time",
                skipped.kinds()
            )),
            // The error of a list says itself how to go on.
            Ok(_) if matches!(error, ManifestError::List { line: 0, .. }) => None,
            Ok(_) => detection::note(tree, &skipped).map(|warning| warning.to_string()),
            Err(_) => None,
        };
        error.with(note)
    })
}

/// Returns the directory of the tree that holds what `path` names.
fn mount(tree: &mut Tree, opened: Opened, path: &Path) -> Result<PathBuf> {
    let shards = match opened {
        Opened::Folder(folder) => return Ok(folder),
        Opened::Shards(shards) => shards,
    };
    let folder = match &shards.files.paths()[..] {
        [only] => only.clone(),
        _ => path.to_owned(),
    };
    if shards
        .shards
        .iter()
        .any(|shard| shard.table.labels.is_some())
    {
        let note = "the classes are the folders, and the labels in the .cls or .json files beside the images are not \
                    used; --label-column with `cls` or the name of a field uses them";
        tree.note = Some(note.to_owned());
    }
    let listings = unpacked::listings(shards).map_err(in_archive(path))?;
    tree.mount(&folder, listings);
    below_top_folders(tree, folder)
}

/// Lists the directories of `inner`, by their class folders or by the lists that they hold.
fn of_folders(tree: &Tree, request: &ListingRequest, inner: &Source) -> Result<Manifest> {
    let classes_from = inner.layout.classes_from;
    let trusted = request.as_before() || classes_from == Some(ClassesFrom::Folders);
    let by_leaves = matches!(
        classes_from,
        Some(ClassesFrom::LeafFolders | ClassesFrom::LeafPaths)
    );
    let by_folders = match by_leaves {
        true => leaves::read(tree, inner, request),
        false => folder::read(tree, inner, request, trusted),
    };
    let mut manifest = if trusted || by_leaves {
        selection::refuse_columns(request, "--classes-from reads the folders")?;
        by_folders?
    } else {
        list::discover::read(tree, request, by_folders)?
    };
    if manifest.reading.lists.is_empty() {
        list::splits::of_folders(tree, request, &inner.data, &mut manifest);
    }
    list::unused::name(tree, request, &inner.data, &mut manifest);
    manifest.add_notes(masks::warning(&manifest, &tree.exclusion));
    Ok(manifest)
}

fn open(
    path: &Path,
    flag: &'static str,
    request: &ListingRequest,
    tree: &mut Tree,
) -> Result<Opened> {
    match form::of(path)? {
        Form::Folder => {
            tree.require_directory(path, flag)?;
            Ok(Opened::Folder(path.to_owned()))
        }
        Form::Archived(file, format) => {
            let listing = list(&file, format, usize::MAX, names(request))?;
            tree.mount(&file, vec![listing]);
            tree.require_directory(path, flag)?;
            below_top_folders(tree, path.to_owned()).map(Opened::Folder)
        }
        Form::Shards(files) => index(files, request).map(Opened::Shards),
    }
}

fn names(request: &ListingRequest) -> Names {
    match request.reads_containers_alike() {
        true => Names::Careful,
        false => Names::Cp437,
    }
}

/// Lists a zip or tar file, up to its first `most` images.
pub(super) fn list(file: &Path, format: Format, most: usize, names: Names) -> Result<Listing> {
    match format {
        Format::Zip => zip::list(file, most, names),
        _ => tar::list(file, most),
    }
    .map_err(in_archive(file))
}

fn index(files: ShardFiles, request: &ListingRequest) -> Result<Shards> {
    let (paths, source) = (files.paths(), request.source);
    let conversion = convert(&files, source)?;
    let for_columns = request.reads_containers_alike().then_some(request);
    let shards = in_parallel(&paths, INDEXED_AT_ONCE, |path| {
        let Some(conversion) = &conversion else {
            return tar_shard(path, for_columns);
        };
        let (file, images) = with_images(path, source)?;
        let listing = conversion.images(path, &file, images)?;
        let table = parquet::read(&file, for_columns, Some((images, &listing.entries)))?;
        let named = file
            .columns
            .into_iter()
            .filter(|column| !column.classes.is_empty());
        let classes = named.map(|column| (column.name, column.classes)).collect();
        Ok(Shard {
            listing,
            table,
            images,
            classes,
        })
    })?;
    Ok(Shards {
        files,
        shards,
        are_parquet: conversion.is_some(),
    })
}

pub(super) fn tar_shard(
    path: &Path,
    request: Option<&ListingRequest>,
) -> Result<Shard, ArchiveError> {
    let file = File::open(path)?;
    let mut listing = tar::list(path, usize::MAX)?;
    let table = sidecars::read(&listing.entries, request, |entry: &Entry, most| {
        let mut bytes = vec![0; most.min(entry.extent.length as usize)];
        file.read_exact_at(&mut bytes, entry.extent.offset)
            .map(|()| bytes)
    })?;
    // A labelled shard without folders needs only its images.
    if table.labels.is_some() && !listing.entries.iter().any(|entry| entry.name.contains('/')) {
        listing.entries.retain(|entry| is_image(&entry.name));
        listing.entries.shrink_to_fit();
    }
    Ok(Shard::with_sidecars(listing, table))
}

/// Opens a parquet file, and finds the column of its images.
pub(super) fn with_images(path: &Path, source: &Source) -> Result<(Parquet, usize), ArchiveError> {
    let file = Parquet::open(path)?;
    let images = file.images(source.layout.path_column.as_deref())?;
    Ok((file, images))
}

/// Converts the parquet files that `data` names, if any.
pub(super) fn prepare(data: &Path, source: &Source) -> Result<()> {
    if let Form::Shards(files) = form::of(data)? {
        convert(&files, source)?;
    }
    Ok(())
}

/// Checks both ends of every shard, so that a truncated one is found before any slow work. Then converts the
/// shards if they are parquet files, and otherwise returns `None`.
pub(super) fn convert(files: &ShardFiles, source: &Source) -> Result<Option<Conversion>> {
    let paths = files.paths();
    let rows = in_parallel(&paths, INDEXED_AT_ONCE, |path| match Format::of(path)? {
        Some(Format::Parquet) => with_images(path, source).map(|(file, _)| Some(file.rows())),
        Some(Format::Tar) => tar::check_end(path).map(|()| None),
        _ => Err(ArchiveError::OtherType(
            "neither a tar nor a parquet file, as a shard must be",
        )),
    })?;
    if rows.iter().all(Option::is_none) {
        return Ok(None);
    }
    let refused = |what: String| ManifestError::TooMuch {
        data: files.root.join("."),
        what,
    };
    let Some(rows) = rows.into_iter().collect::<Option<Vec<usize>>>() else {
        let what = "both tar and parquet files: move one kind elsewhere";
        return Err(refused(what.to_owned()));
    };
    shards::check_one_subset(files)?;
    let rows = rows.into_iter().fold(0, usize::saturating_add);
    if rows > MAX_FILES {
        return Err(refused(format!("{rows} rows; a run can have {MAX_FILES}")));
    }
    let conversion = Conversion::new(&source.cache_dir, rows);
    let processors = std::thread::available_parallelism().map_or(1, NonZeroUsize::get);
    let threads = processors.min(CONVERTED_AT_ONCE);
    in_parallel(&paths, threads, |path| {
        let (file, images) = with_images(path, source)?;
        conversion.ensure(path, &file, images)
    })?;
    Ok(Some(conversion))
}

/// Returns the result of `work` for each file, in order. It stops at an error.
fn in_parallel<T: Send>(
    files: &[PathBuf],
    threads: usize,
    work: impl Fn(&Path) -> Result<T, ArchiveError> + Sync,
) -> Result<Vec<T>> {
    let pool = rayon::ThreadPoolBuilder::new().num_threads(threads.min(files.len()));
    let pool = (pool.build().map_err(std::io::Error::other))
        .map_err(failed("start the threads that read", &files[0]))?;
    let work = |file: &PathBuf| work(file).map_err(in_archive(file));
    pool.install(|| files.par_iter().with_max_len(1).map(work).collect())
}

/// Counts the images of a source that is not a list, stopping at `most`. It counts those whose name `is_wanted`, and all
/// rows of a parquet file. What cannot be read has none.
pub(super) fn count(data: &Path, most: usize, is_wanted: &impl Fn(&str) -> bool) -> usize {
    let in_file = |file: &Path, most: usize| {
        let listing = match Format::of(file).ok()?? {
            Format::Parquet => return Some(Parquet::open(file).ok()?.rows().min(most)),
            format => list(file, format, most, Names::Careful).ok()?,
        };
        let names = listing.entries.iter().map(|entry| &entry.name);
        Some(names.filter(|name| is_wanted(name)).take(most).count())
    };
    let files = match form::of(data) {
        Ok(Form::Folder) => return walk::count(&Tree::default(), data, most, is_wanted),
        Ok(Form::Archived(file, _)) => vec![file],
        Ok(Form::Shards(files)) => files.paths(),
        Err(_) => Vec::new(),
    };
    files.iter().fold(0, |found, file| match most - found {
        0 => found,
        missing => found + in_file(file, missing).unwrap_or(0),
    })
}
