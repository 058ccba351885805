//! Finds the files that a list names by the URL of a bucket, or by `file://`. Such a URL means one file and no other.
//!
//! Paths have no empty components, so a row holds `s3://pets/1.jpg` as `s3:/pets/1.jpg`.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use bucket::data::{LookupError, mount_objects};
use input::file_name::{to_path, to_text};
use input::text::{printable, quoted, utf8};

use super::foreign::percent_decoded;
use super::locate::{Finder, Located};
use crate::extension::extension;
use crate::manifest::ListingRequest;
use crate::manifest::error::{ManifestError, Result};
use crate::manifest::table::rows::Row;
use crate::manifest::tree::Tree;
use crate::storage;

/// Returns the URL of a bucket's object that the path of a row stands for.
pub(super) fn object(path: &str) -> Option<PathBuf> {
    let (scheme, rest) = path.split_once(":/")?;
    Some(format!("{scheme}://{rest}").into()).filter(|url| bucket::is_url(url))
}

/// Returns the file that the path of a row names, which is a URL or is relative to `root`.
pub(super) fn location(root: &Path, path: &str) -> PathBuf {
    let is_of_web = ["http:/", "https:/"]
        .iter()
        .any(|scheme| path.starts_with(scheme));
    match object(path) {
        Some(url) => url,
        None if is_of_web => path.replacen(":/", "://", 1).into(),
        None => root.join(to_path(path)),
    }
}

/// Returns the prefix of the `rows` in each bucket, with the bucket's URL.
pub(super) fn buckets(rows: &[Row]) -> impl Iterator<Item = (String, PathBuf)> {
    let prefixes = rows.iter().filter_map(|row| {
        let (end, _) = row.path.match_indices('/').nth(1)?;
        Some(&row.path[..=end]).filter(|prefix| prefix.contains(":/"))
    });
    let prefixes = BTreeSet::from_iter(prefixes).into_iter();
    prefixes.filter_map(|prefix| Some((prefix.to_owned(), object(prefix)?)))
}

/// Whether a list may hold the URL of a bucket. This is much faster than reading its rows.
pub(super) fn may_be_in(list: &Path) -> bool {
    let has_url = |text: Vec<u8>| {
        let schemes = text
            .split(|byte| *byte == b':')
            .filter_map(<[u8]>::last_chunk::<2>);
        let mut distinct = BTreeSet::from_iter(schemes).into_iter();
        distinct.any(|scheme| bucket::is_url(format!("{}://", scheme.escape_ascii())))
    };
    extension(list) == "parquet" || storage::read(list).map(utf8).map_or(true, has_url)
}

/// Sets the path and size of the rows with a URL, and has `find_others` do that for the other rows.
pub(super) fn find(
    finder: &mut Finder,
    list: &Path,
    rows: &mut Vec<Row>,
    request: &ListingRequest,
    find_others: impl FnOnce(&mut Finder, &mut [Row]) -> Result<Located>,
) -> Result<Located> {
    if request.accepts_namesakes() || !rows.iter().any(|row| row.path.contains(":/")) {
        return find_others(finder, rows);
    }
    let failed = |error| {
        ManifestError::Bucket(error).with(Some(printable(&format!(
            "{} names objects there: get access to them, or list the paths of local copies",
            quoted(&to_text(list.as_os_str()))
        ))))
    };
    let tree = finder.tree;
    let files = match files(tree, rows, &request.source.cache_dir) {
        Ok(files) => files,
        Err(LookupError::Unreachable(error)) if !bucket::is_url(list) => {
            let urls = Vec::from_iter(rows.iter().map(|row| object(&row.path).is_some()));
            let (root, _) = find_others(finder, rows)?;
            if !(rows.iter().zip(urls)).any(|(row, is_url)| is_url && row.size.is_some()) {
                return Err(failed(error));
            }
            let note = format!("the files beside the list stand in for its URLs: {error}");
            return Ok((root, Some(printable(&note))));
        }
        Err(error) => return Err(failed(error.into())),
    };
    if files.iter().all(Option::is_none) {
        return find_others(finder, rows);
    }
    let (mut exact, mut others) = (Vec::new(), Vec::new());
    for (row, file) in rows.drain(..).zip(&files) {
        match file {
            Some(_) => exact.push(row),
            None => others.push(row),
        }
    }
    let (root, note) = find_others(finder, &mut others)?;
    let above = tree.canonical(&root).unwrap_or_else(|_| root.clone());
    let (mut exact, mut others) = (exact.into_iter(), others.into_iter());
    rows.extend(files.iter().filter_map(|file| {
        let Some(file) = file else {
            return others.next();
        };
        let path = file.strip_prefix(&above).unwrap_or(file);
        Some(Row {
            path: to_text(path.as_os_str()).replacen("://", ":/", 1),
            size: tree.size(file),
            ..exact.next()?
        })
    }));
    Ok((root, note))
}

/// Returns the file that the URL of each row means, and mounts those in buckets. A `file://` URL of another machine
/// means none. A URL is taken literally, unless only its decoded form exists.
fn files(tree: &Tree, rows: &[Row], cache_dir: &Path) -> Result<Vec<Option<PathBuf>>, LookupError> {
    let named = |path: &str| match path.strip_prefix("file:") {
        Some(path) => path.starts_with('/').then(|| to_path(path).into_owned()),
        None => object(path),
    };
    let exists = |file: &PathBuf| tree.size(file).is_some();
    let mut files = Vec::from_iter(rows.iter().map(|row| named(&row.path)));
    mount_objects(files.iter().flatten().cloned(), cache_dir)?;
    let decoded = Vec::from_iter(rows.iter().zip(&files).map(|(row, file)| {
        let may_be_encoded = row.path.contains('%') && !exists(file.as_ref()?);
        named(&may_be_encoded.then(|| percent_decoded(&row.path))?)
    }));
    mount_objects(decoded.iter().flatten().cloned(), cache_dir)?;
    for (file, decoded) in files.iter_mut().zip(decoded) {
        let literal = file
            .take()
            .filter(|file| bucket::is_url(file) || exists(file));
        *file = decoded.filter(exists).or(literal);
    }
    Ok(files)
}
