//! What the folders of the listed files say about their classes and their split.

use std::collections::BTreeSet;

use settings::layout::ClassesFrom;

use super::rows::{Names, Row};
use crate::manifest::Part;
use crate::manifest::names::{folder_and_name, is_storage, split_in};

/// Labels each row by one of its folders.
pub(crate) fn label(rows: &mut [Row], from: Option<ClassesFrom>) {
    let found = rows.iter().filter(|row| row.size.is_some());
    let top =
        (from == Some(ClassesFrom::Folders)).then(|| top_level(found.map(|row| row.path.as_str())));
    let mut names = Names::default();
    for row in rows {
        let folder = folder_and_name(&row.path).0;
        let name = match top {
            Some(level) => folder.split('/').nth(level).unwrap_or_default(),
            None if from == Some(ClassesFrom::LeafPaths) => folder,
            None => folder_and_name(folder).1,
        };
        row.label = names.shared(name.to_owned());
    }
}

/// Returns the number of folders above the classes: those that all files share, and those such as `train`.
pub(crate) fn top_level<'a>(paths: impl Iterator<Item = &'a str>) -> usize {
    let folders: BTreeSet<&str> = paths.map(|path| folder_and_name(path).0).collect();
    let is_above = |level: &usize| {
        let names = folders.iter().map(|folder| {
            let mut names = folder.split('/').skip(*level);
            names.next().filter(|_| names.next().is_some())
        });
        let names: Option<BTreeSet<&str>> = names.collect();
        names.is_some_and(|names| {
            names.len() == 1 || !names.is_empty() && names.into_iter().all(is_storage)
        })
    };
    (0..).take_while(is_above).count()
}

/// Splits the rows by their folders, and returns whether those define a split.
pub(crate) fn split(rows: &mut [Row]) -> bool {
    let Some(parts) = parts(rows) else {
        return false;
    };
    for (row, part) in rows.iter_mut().zip(parts) {
        row.part = part;
    }
    true
}

/// Returns the split of each row, if the labelled files lie in the folders of the training set and of another.
pub(crate) fn parts(rows: &[Row]) -> Option<Vec<Part>> {
    let is_used = |row: &Row| row.size.is_some() && row.is_labelled();
    let part = |row: &Row| {
        let folders = folder_and_name(&row.path).0.split('/');
        let named = folders
            .filter(|name| *name != *row.label)
            .find_map(split_in);
        named.or((!is_used(row)).then_some(Part::Train))
    };
    let parts: Vec<Part> = rows.iter().map(part).collect::<Option<_>>()?;
    let used = rows.iter().zip(&parts).filter(|(row, _)| is_used(row));
    let used: BTreeSet<Part> = used.map(|(_, part)| *part).collect();
    (used.contains(&Part::Train) && used.len() > 1).then_some(parts)
}
