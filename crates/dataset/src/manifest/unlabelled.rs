//! Lists the images of any source in their own order and without labels, for prediction.

use std::path::Path;

use input::file_name::{to_path, to_text};

use super::dicom::DicomFinder;
use super::error::{Result, counted, in_archive};
use super::exclusion::Exclusion;
use super::form::{self, Form};
use super::tree::Tree;
use super::walk::{self, SkippedFiles, is_system_folder};
use super::{ListingRequest, Purpose, Rules, Source, list, open};
use crate::archive::zip::Names;
use crate::archive::{Entry, Listing, tar};
use crate::extension::{is_image, is_photograph};
use crate::image_file::ImageFile;
use crate::storage;

/// Whether `path` is a list, an archive, a parquet file or a set of shards, rather than an image or a folder of images.
pub fn is_collection(path: &Path) -> bool {
    if is_image(&path.to_string_lossy()) && storage::is_file(path) || !form::exists(path) {
        return false;
    }
    match form::of(path) {
        Ok(Form::Folder) => list::is_list(path),
        Ok(Form::Shards(files)) if storage::is_dir(path) => {
            walk::count(&Tree::default(), path, 1, &is_photograph) == 0
                || files
                    .names
                    .iter()
                    .any(|name| form::split_of(name).is_some())
        }
        // Listing it reports an error.
        _ => true,
    }
}

/// Returns the images of `source.data` in the order of its rows or entries. Those of a folder are sorted by path.
/// It adds to `notes` if local files stand in for the URLs of a list, or if it skips DICOM files or arrays.
pub fn list_images(source: &Source, notes: &mut Vec<String>) -> Result<Vec<ImageFile>> {
    source.checked(images_of(source, notes))
}

/// Returns the images of the list `source.data`, each with its cell of the `group_column`.
pub(super) fn rows_of(
    source: &Source,
    group_column: Option<&str>,
    notes: &mut Vec<String>,
) -> Result<Vec<(ImageFile, Option<String>)>> {
    let mut tree = tree_of(source)?;
    open::mount_holder(&mut tree, &source.data, Names::Careful)?;
    let request = ListingRequest {
        source,
        purpose: Purpose::Evaluation,
        rules: Rules::Current,
        known: &[],
        is_checked: false,
    };
    let rows = list::images_in(&tree, &request, group_column, notes)?.into_iter();
    Ok(rows
        .map(|(path, group)| (tree.file(&path), group))
        .collect())
}

fn tree_of(source: &Source) -> Result<Tree> {
    let mut tree = Tree::without(Exclusion::of(source, true)?);
    tree.companions = source.companions;
    Ok(tree)
}

fn images_of(source: &Source, notes: &mut Vec<String>) -> Result<Vec<ImageFile>> {
    let data = &source.data;
    if list::is_list(data) {
        let rows = rows_of(source, None, notes)?.into_iter();
        return Ok(rows.map(|(image, _)| image).collect());
    }
    let tree = tree_of(source)?;
    let mut images = Vec::new();
    let mut skipped = 0;
    let mut add = |file: &Path, mut listing: Listing, below: &Path| {
        listing.apply(source.companions);
        let is_below = |entry: &&Entry| file.join(to_path(&entry.name)).starts_with(below);
        skipped += listing.companions.iter().filter(is_below).count();
        leave_out_outputs(file, &mut listing, below);
        let mut dicom = DicomFinder::default();
        for Entry { name, size, extent } in listing.entries {
            let path = file.join(to_path(&name));
            let is_skipped = name.split('/').any(is_system_folder) || tree.exclusion.matches(&name);
            let image = || {
                listing
                    .archive
                    .file(to_text(path.as_os_str()), extent, size)
            };
            if !is_skipped
                && path.starts_with(below)
                && (is_image(&name) || dicom.accepts(&name, image))
            {
                images.push(image());
            }
        }
    };
    match form::of(data)? {
        Form::Folder => {
            for (path, _) in SkippedFiles::default().walk(&tree, data)? {
                images.push(tree.file(&data.join(to_path(&path))));
            }
        }
        Form::Archived(file, format) => {
            let listing = open::list(&file, format, usize::MAX, Names::Careful)?;
            add(&file, listing, data);
        }
        Form::Shards(files) => {
            let conversion = open::convert(&files, source)?;
            for path in files.paths() {
                let listing = match &conversion {
                    Some(container) => open::with_images(&path, source)
                        .and_then(|(file, at)| container.images(&path, &file, at)),
                    None => tar::list(&path, usize::MAX),
                };
                add(&path, listing.map_err(in_archive(&path))?, &path);
            }
        }
    }
    if skipped > 0 {
        let (cause, remedy) = source.companions.skipped(&counted(&skipped, "file"));
        notes.push(format!("{cause}; {remedy}"));
    }
    Ok(images)
}

/// Removes the entries of the archive `file` that lie in this program's output, at any depth in the folder `below`.
fn leave_out_outputs(file: &Path, listing: &mut Listing, below: &Path) {
    if listing.entries.iter().all(|entry| is_image(&entry.name)) {
        return;
    }
    let mut tree = Tree::default();
    tree.mount(
        file,
        vec![Listing::new(
            listing.archive.clone(),
            listing.entries.clone(),
        )],
    );
    listing.entries.retain(|entry| {
        let path = file.join(to_path(&entry.name));
        let folders = path.ancestors().skip(1);
        let mut inner = folders.take_while(|folder| folder.starts_with(below) && *folder != below);
        !inner.any(|folder| tree.hides(folder))
    });
}
