//! Reads the labels of a WebDataset shard: a tar file in which `KEY.cls` or `KEY.json` labels `KEY.jpg`.

use std::collections::HashMap;
use std::fs::File;
use std::io::Read;
use std::os::unix::fs::FileExt;
use std::path::Path;

use input::text::excerpt;
use serde_json::Value;

use super::{ArchiveError, Entry, Listing, MAX_NAME, tar};
use crate::extension::is_image;
use crate::image_file::Extent;

/// The fields of `KEY.json` that may hold the label, in order of preference.
const FIELDS: [&str; 3] = ["label", "cls", "class"];
/// The maximum size of a `KEY.json` that is searched for a label.
const MAX_JSON: u64 = 1 << 20;

/// A class. Those with a number sort by it, and the others bytewise by name.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Class {
    pub(crate) number: Option<i64>,
    pub(crate) name: String,
}

/// The entries of a shard, with the class of each labelled image.
pub(crate) struct Shard {
    /// The images with a label, or all entries if no image has one.
    pub(crate) listing: Listing,
    /// The position in `classes` of each entry's class. Empty if no image has a label.
    pub(crate) labels: Vec<u32>,
    pub(crate) classes: Vec<Class>,
    /// The number of images without a label.
    pub(crate) unlabelled: usize,
}

pub(crate) fn read(path: &Path) -> Result<Shard, ArchiveError> {
    let (mut texts, mut documents) = (HashMap::new(), HashMap::new());
    let mut listing = tar::list(path, usize::MAX, |entry, content| {
        if let Some(key) = entry.name.strip_suffix(".cls") {
            texts.insert(key.to_owned(), text(entry, content)?);
        } else if let Some(key) = entry.name.strip_suffix(".json")
            && entry.size <= MAX_JSON
        {
            documents.insert(key.to_owned(), entry.extent);
        }
        Ok(())
    })?;
    let file = File::open(path)?;
    let (mut classes, mut positions) = (Vec::new(), HashMap::new());
    let (mut labels, mut unlabelled) = (Vec::with_capacity(listing.entries.len()), 0);
    for entry in &listing.entries {
        let (key, _) = entry.name.rsplit_once('.').unwrap_or_default();
        if !is_image(&entry.name) {
            labels.push(None);
            continue;
        }
        let label = match (texts.get(key), documents.get(key)) {
            (Some(text), _) => Some(text.clone()),
            (None, Some(document)) => field(&file, document)?,
            (None, None) => None,
        };
        let position = label.and_then(Class::of).map(|class| {
            *positions.entry(class.name.clone()).or_insert_with(|| {
                classes.push(class);
                classes.len() as u32 - 1
            })
        });
        unlabelled += usize::from(position.is_none());
        labels.push(position);
    }
    if !classes.is_empty() {
        let mut labels = labels.iter();
        (listing.entries).retain(|_| labels.next().is_some_and(Option::is_some));
        listing.entries.shrink_to_fit();
    }
    Ok(Shard {
        listing,
        labels: labels.into_iter().flatten().collect(),
        classes,
        unlabelled,
    })
}

impl Class {
    /// Returns `None` for an empty or negative label, with which Hugging Face marks an unlabelled image.
    pub(super) fn of(name: String) -> Option<Self> {
        let number = name.parse::<i64>().ok();
        (!name.is_empty() && number.is_none_or(|number| number >= 0))
            .then_some(Self { number, name })
    }
}

/// Returns the content of a `KEY.cls`.
fn text(entry: &Entry, content: &mut dyn Read) -> Result<String, ArchiveError> {
    let mut bytes = vec![0; (entry.size as usize).min(MAX_NAME + 1)];
    content.read_exact(&mut bytes)?;
    match str::from_utf8(&bytes) {
        Ok(text) if text.len() <= MAX_NAME && !text.contains('\0') => Ok(text.trim().to_owned()),
        _ => Err(ArchiveError::Content(format!(
            "holds `{}`, which is not a label: write the number or the name of the class as text",
            excerpt(&entry.name)
        ))),
    }
}

/// Returns the label in a `KEY.json`, if it has one.
fn field(file: &File, document: &Extent) -> Result<Option<String>, ArchiveError> {
    let mut bytes = vec![0; document.length as usize];
    file.read_exact_at(&mut bytes, document.offset)?;
    let document: Value = serde_json::from_slice(&bytes).unwrap_or_default();
    Ok(FIELDS.iter().find_map(|field| match &document[field] {
        Value::String(name) => Some(name.trim().to_owned()),
        Value::Number(number) => number.as_i64().map(|number| number.to_string()),
        _ => None,
    }))
}
