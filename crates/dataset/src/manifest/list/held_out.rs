//! Labels a validation or test folder without class folders by a list, while the training set has class folders.

use std::collections::HashSet;
use std::path::Path;

use input::class_name;
use input::file_name::{to_path, to_text};

use super::choice::Role;
use super::file::List;
use super::locate::Finder;
use super::splits::tables_in;
use crate::manifest::layout::SplitDirectory;
use crate::manifest::names::split_in;
use crate::manifest::table::rows::Row;
use crate::manifest::tree::Tree;
use crate::manifest::{DataFile, ListingRequest};

/// Returns a note and the images of `place`, if a list in it, or one of its split beside it, gives them the `classes`.
pub(in crate::manifest) fn images(
    tree: &Tree,
    request: &ListingRequest,
    place: &SplitDirectory,
    classes: &[String],
) -> Option<(String, Vec<DataFile>)> {
    let mut lists = tables_in(tree, &place.folder, |_| true);
    let is_of_split = |name: &str| split_in(name) == Some(place.part);
    lists.extend(
        place
            .folder
            .parent()
            .into_iter()
            .flat_map(|above| tables_in(tree, above, is_of_split)),
    );
    let mut finder = Finder::new(tree, request);
    lists.iter().find_map(|file| {
        let mut list = List::read(&mut finder, file, Role::Other, request).ok()?;
        let is_excluded = |row: &Row| tree.exclusion.drops_image(&row.path, &row.label);
        list.rows.retain(|row| !is_excluded(row));
        let files = files(&list, place, classes).filter(|_| !list.is_predicted)?;
        let (folder, file) = (place.folder.display(), file.display());
        Some((format!("the labels of {folder} are those in {file}"), files))
    })
}

/// Returns the labelled images of `list` that lie in `place`, unless a label is none of the `classes`, or all are equal,
/// as placeholders are.
fn files(list: &List, place: &SplitDirectory, classes: &[String]) -> Option<Vec<DataFile>> {
    let rows = Vec::from_iter(list.rows.iter().filter(|row| !row.label.is_empty()));
    let labels = Vec::from_iter(rows.iter().map(|row| row.label.to_string()));
    let (mut files, mut seen) = (Vec::new(), HashSet::new());
    for (row, label) in rows
        .into_iter()
        .zip(class_name::positions(classes, &labels))
    {
        let file = list.root.join(to_path(&row.path));
        let below = file.strip_prefix(&place.folder).map(Path::as_os_str);
        if let (Ok(below), Some(size), true) = (below, row.size, seen.insert(&row.path)) {
            files.push(DataFile {
                path: format!("{}{}", place.prefix, to_text(below)),
                label: label? as u32,
                size,
                part: place.part,
                ..DataFile::default()
            });
        }
    }
    files
        .iter()
        .any(|file| file.label != files[0].label)
        .then_some(files)
}
