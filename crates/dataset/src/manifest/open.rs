//! Opens the archives and shards of a source, and hands them to the listing that fits their content.

use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};

use rayon::prelude::*;
use settings::layout::ClassesFrom;

use super::error::{ManifestError, failed, in_archive};
use super::exclusion::Exclusion;
use super::form::{self, Form, ShardFiles};
use super::layout::{DATA, VALIDATION, below_top_folders};
use super::shards::{self, Shards};
use super::tree::Tree;
use super::walk::SkippedFiles;
use super::{
    Archived, MAX_FILES, Manifest, Request, Source, detection, folder, leaves, list, selection,
    suspects, walk,
};
use crate::archive::convert::Conversion;
use crate::archive::parquet::Table;
use crate::archive::zip::Names;
use crate::archive::{ArchiveError, Format, Listing, tar, webdataset, zip};
use crate::extension::is_image;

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

pub(super) fn read(request: &Request) -> Result<Manifest, ManifestError> {
    let source = request.source;
    let mut tree = Tree::without(Exclusion::of(source)?);
    let mut manifest = if list::is_list(&source.data) {
        for file in [&source.data].into_iter().chain(&source.validation) {
            if !file.exists()
                && let Form::Archived(archive, format) = form::of(file)?
            {
                tree.mount(
                    &archive,
                    list(&archive, format, usize::MAX, names(request))
                        .map_err(in_archive(&archive))?,
                );
            }
        }
        list::read(&tree, request)
    } else {
        unlisted(&mut tree, request)
    }
    .map_err(|error| tree.exclusion.explain(error).with(tree.note.clone()))?;
    manifest.notes.extend(tree.note.clone());
    selection::apply(&mut manifest, &tree.exclusion, request)?;
    let archives = tree.archives();
    if !archives.is_empty() {
        let extent = |index| tree.extent(&manifest.location(index)?);
        let extents = (0..manifest.files.len() as u32).map(extent).collect();
        manifest.archived = Archived { archives, extents };
    }
    Ok(manifest)
}

/// Lists a source that is not itself a list.
fn unlisted(tree: &mut Tree, request: &Request) -> Result<Manifest, ManifestError> {
    let (source, purpose) = (request.source, request.purpose);
    let mut open = |path: &Path, flag| open(path, flag, request, tree);
    let data = open(&source.data, DATA)?;
    let validation = source.validation.as_deref();
    let validation = validation.map(|path| open(path, VALIDATION)).transpose()?;
    let of_shards = |data, other| {
        let mut manifest = shards::read(source, purpose, data, other)?;
        selection::of_shards(&mut manifest, &tree.exclusion, request)?;
        Ok(manifest)
    };
    let (data, validation) = match (data, validation) {
        (Opened::Folder(data), None) => (data, None),
        (Opened::Folder(data), Some(Opened::Folder(other))) => (data, Some(other)),
        (Opened::Shards(data), None) => return of_shards(data, None),
        (Opened::Shards(data), Some(Opened::Shards(other))) => return of_shards(data, Some(other)),
        _ => return Err(ManifestError::DifferentKinds),
    };
    let inner = Source {
        data,
        validation,
        ..source.clone()
    };
    of_folders(tree, request, &inner).map_err(|error| {
        let mut skipped = SkippedFiles::default();
        let walked = skipped.walk(tree, &inner.data).ok();
        error.with(walked.and_then(|_| detection::note(tree, &skipped)))
    })
}

/// Lists the directories of `inner`, by their class folders or by the lists that they hold.
fn of_folders(tree: &Tree, request: &Request, inner: &Source) -> Result<Manifest, ManifestError> {
    let (classes_from, purpose) = (inner.layout.classes_from, request.purpose);
    let trusted = request.as_before() || classes_from == Some(ClassesFrom::Folders);
    let by_leaves = matches!(
        classes_from,
        Some(ClassesFrom::LeafFolders | ClassesFrom::LeafPaths)
    );
    let mut by_folders = match by_leaves {
        true => leaves::read(tree, inner, purpose),
        false => folder::read(tree, inner, purpose, trusted),
    };
    if let Ok(manifest) = &mut by_folders {
        let masks = suspects::masks(manifest);
        manifest.notes.extend(masks);
    }
    if trusted || by_leaves {
        selection::refuse_columns(request, "--classes-from reads the folders")?;
        return by_folders;
    }
    list::discover::read(tree, request, by_folders)
}

fn open(
    path: &Path,
    flag: &'static str,
    request: &Request,
    tree: &mut Tree,
) -> Result<Opened, ManifestError> {
    let folder = match form::of(path)? {
        Form::Folder => {
            tree.require_directory(path, flag)?;
            return Ok(Opened::Folder(path.to_owned()));
        }
        Form::Archived(file, format) => {
            let listing =
                list(&file, format, usize::MAX, names(request)).map_err(in_archive(&file))?;
            tree.mount(&file, listing);
            tree.require_directory(path, flag)?;
            path.to_owned()
        }
        Form::Shards(files) => {
            let (paths, mut shards) = (files.paths(), index(files, &request.source.cache_dir)?);
            let Some(listing) = shards.take_class_folders() else {
                return Ok(Opened::Shards(shards));
            };
            tree.mount(&paths[0], listing);
            paths[0].clone()
        }
    };
    Ok(Opened::Folder(below_top_folders(tree, folder)?))
}

fn names(request: &Request) -> Names {
    match request.is_current() {
        true => Names::Careful,
        false => Names::Cp437,
    }
}

/// Lists a zip or tar file, up to its first `most` images.
fn list(file: &Path, format: Format, most: usize, names: Names) -> Result<Listing, ArchiveError> {
    match format {
        Format::Zip => zip::list(file, most, names),
        _ => tar::list(file, most, |_, _| Ok(())),
    }
}

fn index(files: ShardFiles, cache_dir: &Path) -> Result<Shards, ManifestError> {
    let paths = files.paths();
    let conversion = convert(&files, cache_dir)?;
    let shards = in_parallel(&paths, INDEXED_AT_ONCE, |path| match &conversion {
        Some(conversion) => conversion.shard(path),
        None => webdataset::read(path),
    })?;
    Ok(Shards {
        files,
        shards,
        are_parquet: conversion.is_some(),
    })
}

/// Converts the parquet files that `data` names, if any.
pub(super) fn prepare(data: &Path, cache_dir: &Path) -> Result<(), ManifestError> {
    if let Form::Shards(files) = form::of(data)? {
        convert(&files, cache_dir)?;
    }
    Ok(())
}

/// Checks both ends of every shard, so that a truncated one is found before any slow work. Then converts the
/// shards if they are parquet files, and otherwise returns `None`.
fn convert(files: &ShardFiles, cache_dir: &Path) -> Result<Option<Conversion>, ManifestError> {
    let paths = files.paths();
    let rows = in_parallel(&paths, INDEXED_AT_ONCE, |path| match Format::of(path)? {
        Some(Format::Parquet) => Table::open(path).map(|table| Some(table.rows())),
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
    let conversion = Conversion::new(cache_dir, rows);
    let processors = std::thread::available_parallelism().map_or(1, NonZeroUsize::get);
    let threads = processors.min(CONVERTED_AT_ONCE);
    in_parallel(&paths, threads, |path| conversion.ensure(path))?;
    Ok(Some(conversion))
}

/// Returns the result of `work` for each file, in order. It stops at an error.
fn in_parallel<T: Send>(
    files: &[PathBuf],
    threads: usize,
    work: impl Fn(&Path) -> Result<T, ArchiveError> + Sync,
) -> Result<Vec<T>, ManifestError> {
    let pool = rayon::ThreadPoolBuilder::new().num_threads(threads.min(files.len()));
    let pool = (pool.build().map_err(std::io::Error::other))
        .map_err(failed("start the threads that read", &files[0]))?;
    let work = |file: &PathBuf| work(file).map_err(in_archive(file));
    pool.install(|| files.par_iter().with_max_len(1).map(work).collect())
}

/// Counts the images of a source that is not a list, stopping at `most`. What cannot be read has none.
pub(super) fn count(data: &Path, most: usize) -> usize {
    let in_file = |file: &Path, most: usize| {
        let listing = match Format::of(file).ok()?? {
            Format::Parquet => return Some(Table::open(file).ok()?.rows().min(most)),
            format => list(file, format, most, Names::Careful).ok()?,
        };
        let names = listing.entries.iter().map(|entry| &entry.name);
        Some(names.filter(|name| is_image(name)).take(most).count())
    };
    let files = match form::of(data) {
        Ok(Form::Folder) => return walk::count(data, most),
        Ok(Form::Archived(file, _)) => vec![file],
        Ok(Form::Shards(files)) => files.paths(),
        Err(_) => Vec::new(),
    };
    files.iter().fold(0, |found, file| match most - found {
        0 => found,
        missing => found + in_file(file, missing).unwrap_or(0),
    })
}
