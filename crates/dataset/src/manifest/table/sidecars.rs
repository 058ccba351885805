//! Turns a WebDataset shard into a table: `KEY.cls` and the fields of `KEY.json` are the record of `KEY.jpg`.

use std::collections::{HashMap, HashSet};
use std::io;

use input::text::excerpt;
use serde_json::Value;

use super::headings::{matters, names_folds, names_groups};
use super::{Table, json};
use crate::archive::{ArchiveError, Entry};
use crate::extension::is_image;
use crate::manifest::names::{folder_and_name, is_for_masks, stem};
use crate::manifest::{ListingRequest, MAX_NAME};

/// The fields of `KEY.json` that may hold the label, in order of preference.
const FIELDS: [&str; 3] = ["label", "cls", "class"];
/// The parts of a sample that may be its image, in order of preference.
const IMAGE_PARTS: [&str; 5] = ["", "image", "img", "rgb", "input"];
/// The maximum size of a `KEY.json` that is read.
const MAX_JSON: u64 = 1 << 20;
/// The maximum number of fields among which targets are detected.
const MAX_FIELDS: usize = 10_000;
/// The cells of an image without sidecars, where an empty cell would mean that it has no label.
pub(crate) const ABSENT: &str = "<NA>";

/// Returns a record for each image, with its name in the first column. Without a `request`, only the labels are
/// read. `content` returns at most so many bytes of an entry.
pub(crate) fn read(
    entries: &[Entry],
    request: Option<&ListingRequest>,
    content: impl Fn(&Entry, usize) -> io::Result<Vec<u8>>,
) -> Result<Table, ArchiveError> {
    let layout = request.map(|request| &request.source.layout);
    let images = entries.iter().map(|entry| entry.name.as_str());
    let images: Vec<&str> = images.filter(|name| is_image(name)).collect();
    let [texts, documents] =
        ["cls", "json"].map(|extension| sidecars(entries, &images, extension, layout.is_some()));
    let is_chosen = layout.is_some_and(|layout| layout.label_column.is_some());
    let mut names =
        Vec::from(["image", if is_chosen { "cls" } else { "label" }].map(str::to_owned));
    let reads_all = request.is_some_and(|request| request.task().examines_all_columns);
    let (mut columns, mut lists) = (HashMap::new(), HashSet::new());
    let (mut rows, mut is_labelled, mut is_first) = (Vec::new(), false, true);
    for (at, image) in images.iter().enumerate() {
        let mut label = texts[at]
            .map(|entry| text(entry, content(entry, MAX_NAME + 1)?))
            .transpose()?;
        // Beside KEY.cls, the documents of a shard are skipped if the first has no other column.
        let is_needed = label.is_none() || is_first || names.len() > 2;
        let mut document = Value::Null;
        if let Some(entry) = documents[at].filter(|entry| is_needed && entry.size <= MAX_JSON) {
            document = serde_json::from_slice(&content(entry, usize::MAX)?).unwrap_or_default();
            is_first = false;
        }
        let field = || match is_chosen {
            true => Some(&document["cls"]),
            false => label_field(&document, layout.is_some()),
        };
        if label.is_none() && field().is_some_and(Value::is_array) {
            lists.insert(names[1].clone());
        }
        label = label.or_else(|| field().map(json::cell));
        label.take_if(|label| label.is_empty());
        is_labelled |= label.is_some();
        let object = document.as_object().into_iter().flatten();
        // Without a label, a field of groups or folds would be taken for it.
        let has_label = label.is_some();
        let divides = |name: &str| has_label && (names_groups(name) || names_folds(name));
        let is_read =
            |name: &str| request.is_some_and(|request| matters(name, request) || divides(name));
        let mut cells = vec![(*image).to_owned(), label.unwrap_or_default()];
        for (name, value) in object {
            let is_label = name == "cls" || !is_chosen && FIELDS.contains(&name.as_str());
            let may_be_target =
                reads_all && !is_chosen && !value.is_object() && names.len() < MAX_FIELDS;
            if !is_label && name != "image" && (may_be_target || is_read(name)) {
                let column = *columns.entry(name.clone()).or_insert(names.len());
                names.extend((column == names.len()).then(|| name.clone()));
                cells.resize(names.len(), String::new());
                cells[column] = json::cell(value);
                lists.extend(value.is_array().then(|| name.clone()));
            }
        }
        if reads_all && texts[at].is_none() && document.is_null() {
            cells.truncate(1);
        }
        rows.push(cells);
    }
    if !is_labelled {
        // An empty column must not hide another that has the labels.
        names[1].clear();
    }
    for row in &mut rows {
        let is_absent = row.len() == 1;
        for name in &names[row.len()..] {
            let is_marked = is_absent && !name.is_empty();
            row.push(if is_marked { ABSENT } else { "" }.to_owned());
        }
    }
    let records = (1..).zip(rows).collect();
    Ok(Table {
        lists,
        ..Table::new(names, is_labelled.then_some(1), records)
    })
}

/// Returns the field with the label. Text and whole numbers come first, and other values count only if `any_type`.
fn label_field(document: &Value, any_type: bool) -> Option<&Value> {
    let mut fields = FIELDS.iter().map(|name| &document[*name]);
    let plain = fields
        .clone()
        .find(|value| value.is_string() || value.is_i64());
    plain.or_else(|| fields.find(|value| any_type && !value.is_null() && !value.is_object()))
}

/// Whether the table of a shard has the fields that `--label-column` names, or else any that may hold targets.
pub(crate) fn has_targets(table: &Table, request: &ListingRequest) -> bool {
    let layout = &request.source.layout;
    match &layout.label_column {
        _ if !request.task().examines_all_columns => false,
        Some(names) => names.split(',').any(|name| table.find(name).is_some()),
        None => layout.classes_from.is_none() && (table.labels.is_some() || table.names.len() > 2),
    }
}

/// Returns each image's file with this extension. It has the image's name up to the last dot. Otherwise, if keys may
/// have `parts`, it has the name up to the first dot, as `1.label.cls` has for `1.image.jpg`.
fn sidecars<'a>(
    entries: &'a [Entry],
    images: &[&str],
    extension: &str,
    parts: bool,
) -> Vec<Option<&'a Entry>> {
    let named = entries.iter().filter_map(|entry| {
        let (stem, own) = entry.name.rsplit_once('.')?;
        own.eq_ignore_ascii_case(extension).then_some((stem, entry))
    });
    let by_stem: HashMap<&str, &Entry> = named.collect();
    let mut found = Vec::from_iter(images.iter().map(|image| by_stem.get(stem(image)).copied()));
    if !parts || by_stem.is_empty() || found.iter().all(Option::is_some) {
        return found;
    }
    let pairs = images
        .iter()
        .zip(&found)
        .filter(|(_, sidecar)| sidecar.is_some());
    let settled: HashSet<&str> = pairs.map(|(image, _)| key(image).0).collect();
    let mut samples: HashMap<&str, (Vec<usize>, Vec<&Entry>)> = HashMap::new();
    for (at, image) in images.iter().enumerate() {
        let (key, part) = key(image);
        if !settled.contains(key) && !is_for_masks(part) {
            samples.entry(key).or_default().0.push(at);
        }
    }
    for entry in by_stem.into_values() {
        samples.entry(key(&entry.name).0).or_default().1.push(entry);
    }
    for (pictures, files) in samples.into_values() {
        if let Some(at) = main(&pictures, |at| key(images[at]).1, &IMAGE_PARTS) {
            found[at] = main(&files, |entry| key(&entry.name).1, &["", "label", "class"]);
        }
    }
    found
}

/// Returns the file of a sample whose part has the first of the `usual` names, or else the only one.
fn main<'a, T: Copy>(files: &[T], part: impl Fn(T) -> &'a str, usual: &[&str]) -> Option<T> {
    let named = |name: &&str| files.iter().find(|file| part(**file) == *name);
    let only = files.first().filter(|_| files.len() == 1);
    usual.iter().find_map(named).or(only).copied()
}

/// Splits a path such as `a/1.rgb.png` into its key `a/1` and its part `rgb`.
fn key(path: &str) -> (&str, &str) {
    let stem = stem(path);
    match folder_and_name(stem).1.split_once('.') {
        Some((_, part)) => (&stem[..stem.len() - part.len() - 1], part),
        None => (stem, ""),
    }
}

/// Returns the label in the `bytes` of a `KEY.cls`.
fn text(entry: &Entry, bytes: Vec<u8>) -> Result<String, ArchiveError> {
    match str::from_utf8(&bytes) {
        Ok(text) if text.len() <= MAX_NAME && !text.contains('\0') => Ok(text.trim().to_owned()),
        _ => Err(ArchiveError::Content(format!(
            "holds `{}`, which is not a label: write the number or the name of the class as text",
            excerpt(&entry.name)
        ))),
    }
}
