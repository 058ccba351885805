//! Builds the manifest of WebDataset shards or parquet files. An image's path is that of its shard, followed
//! by its name in the shard.

use std::collections::{BTreeSet, HashMap};
use std::fs::canonicalize;
use std::path::Path;

use input::file_name::to_path;
use input::text::{excerpt, printable};

use super::error::{ManifestError, counted, few, in_archive};
use super::folder::alike;
use super::form::{ShardFiles, split_of};
use super::{Archived, DataFile, Manifest, Part, Purpose, Reading, Source};
use crate::archive::webdataset::{Class, Shard};
use crate::archive::{ArchiveError, Listing};
use crate::image_file::Extent;

/// The indexed shards of `--data` or of `--validation`.
pub(super) struct Shards {
    pub(super) files: ShardFiles,
    /// One for each of the files.
    pub(super) shards: Vec<Shard>,
    pub(super) are_parquet: bool,
}

/// A shard that the run uses.
struct Used {
    /// The prefix of its images' paths.
    prefix: String,
    part: Part,
    shard: Shard,
}

struct Sample {
    file: DataFile,
    /// The length of the shard's prefix in the path.
    prefix: u32,
    extent: (u32, Extent),
}

impl Shards {
    /// Returns the entries if this is one tar file with folders and without labels.
    pub(super) fn take_class_folders(&mut self) -> Option<Listing> {
        let [only] = &self.shards[..] else {
            return None;
        };
        let mut entries = only.listing.entries.iter();
        if !only.labels.is_empty() || !entries.any(|entry| entry.name.contains('/')) {
            return None;
        }
        self.shards.pop().map(|shard| shard.listing)
    }

    /// Returns the shards to which `parts` assigns a split, with `prefix` before their names.
    fn used(self, prefix: &str, parts: Vec<Option<Part>>) -> impl Iterator<Item = Used> {
        let shards = self.files.names.into_iter().zip(self.shards).zip(parts);
        shards.filter_map(move |((name, shard), part)| {
            Some(Used {
                prefix: format!("{prefix}{name}/"),
                part: part?,
                shard,
            })
        })
    }
}

/// Refuses parquet files with one split in several directories. Hugging Face stores the subsets of a data set
/// that way, and they often hold the same images.
pub(super) fn check_one_subset(files: &ShardFiles) -> Result<(), ManifestError> {
    let training = (files.names.iter()).filter(|name| split_of(name) == Some(Part::Train));
    let folder = |name: &String| name.rsplit_once('/').unwrap_or((".", "")).0.to_owned();
    let folders: Vec<String> = Vec::from_iter(training.map(folder).collect::<BTreeSet<_>>());
    if folders.len() < 2 {
        return Ok(());
    }
    let what = format!(
        "holds several subsets ({}): name one of them",
        few(&folders)
    );
    Err(refused(&files.root, what))
}

fn refused(data: &Path, what: String) -> ManifestError {
    in_archive(data)(ArchiveError::Content(what))
}

pub(super) fn read(
    source: &Source,
    purpose: Purpose,
    data: Shards,
    validation: Option<Shards>,
) -> Result<Manifest, ManifestError> {
    let by_row = data.are_parquet;
    let parts = parts(&data.files, validation.as_ref().map(|other| &other.files));
    let unused = data.files.names.iter().zip(&parts);
    let unused = unused.filter(|(_, part)| part.is_none());
    let unused: Vec<String> = unused.map(|(name, _)| name.clone()).collect();
    let mut notes = Vec::new();
    if !unused.is_empty() {
        let names = printable(&few(&unused));
        notes.push(format!(
            "skipped shards that are not used for training, validation or the test: {names}"
        ));
    }
    let prefix = if validation.is_some() { "train/" } else { "" };
    let mut places = vec![(prefix.to_owned(), data.files.root.clone())];
    let mut used: Vec<Used> = data.used(prefix, parts).collect();
    if let Some(other) = validation {
        places.push(("validation/".to_owned(), other.files.root.clone()));
        let parts = validation_parts(&other.files);
        used.extend(other.used("validation/", parts));
    }
    let mut unlabelled = used.iter().filter(|it| it.shard.unlabelled > 0).peekable();
    if let Some(first) = unlabelled.peek().map(|it| it.prefix.trim_end_matches('/')) {
        let images = counted(&unlabelled.map(|it| it.shard.unlabelled).sum(), "image");
        let first = printable(first);
        notes.push(format!(
            "skipped {images} without a label, the first in {first}"
        ));
    }
    let classes = classes(&source.data, purpose, &used)?;
    notes.extend(alike(&classes));
    let archives = (used.iter().map(|it| it.shard.listing.archive.clone())).collect();
    let mut samples = samples(used, &classes);
    sort(&source.data, &mut samples, by_row)?;
    let split = |sample: Sample| (sample.file, Some(sample.extent));
    let (files, extents) = samples.into_iter().map(split).unzip();
    Ok(Manifest {
        places,
        archived: Archived { archives, extents },
        classes,
        files,
        notes,
        reading: Reading::of(if by_row {
            "parquet files"
        } else {
            "WebDataset shards"
        }),
    })
}

/// Returns the split of each shard of `--data`, or `None` for a shard that is not used.
fn parts(data: &ShardFiles, validation: Option<&ShardFiles>) -> Vec<Option<Part>> {
    let named: Vec<Option<Part>> = data.names.iter().map(|name| split_of(name)).collect();
    let undivided = named.iter().all(|part| *part == named[0]);
    let has_training = named.contains(&Some(Part::Train));
    let others = validation.into_iter().flat_map(|files| {
        let paths = files.paths().into_iter().zip(validation_parts(files));
        paths.filter_map(|(path, part)| part.and(canonicalize(path).ok()))
    });
    let others: BTreeSet<_> = others.collect();
    let is_other = |name: &str| {
        let path = || canonicalize(data.root.join(to_path(name)));
        !others.is_empty() && path().is_ok_and(|path| others.contains(&path))
    };
    let part = |(name, part): (&String, &Option<Part>)| match (part, validation) {
        _ if is_other(name) => None,
        (_, None) if undivided => Some(Part::Any),
        _ if undivided => Some(Part::Train),
        (Some(Part::Validation), Some(_)) => None,
        (None, _) if !has_training => Some(Part::Train),
        _ => *part,
    };
    data.names.iter().zip(&named).map(part).collect()
}

/// Returns the split of each shard of `--validation`. If some are named as a validation set, only those are
/// used.
fn validation_parts(files: &ShardFiles) -> Vec<Option<Part>> {
    let is_named = |name: &String| split_of(name) == Some(Part::Validation);
    let all = !files.names.iter().any(is_named);
    let part = |name| (all || is_named(name)).then_some(Part::Validation);
    files.names.iter().map(part).collect()
}

/// Returns the names of the classes that have images, in the order of their labels.
fn classes(data: &Path, purpose: Purpose, used: &[Used]) -> Result<Vec<String>, ManifestError> {
    let mut found: HashMap<&str, (&Class, bool)> = HashMap::new();
    for used in used {
        for class in &used.shard.classes {
            let (_, trained) = found.entry(&class.name).or_insert((class, false));
            *trained |= matches!(used.part, Part::Any | Part::Train);
        }
    }
    let mut classes: Vec<(&Class, bool)> = found.into_values().collect();
    classes.sort_unstable();
    let untrained = classes.iter().filter(|(_, trained)| !trained);
    let untrained: Vec<String> = untrained.map(|(class, _)| class.name.clone()).collect();
    let what = if classes.is_empty() {
        "has no image with a label: a WebDataset shard needs KEY.cls, or `label` in KEY.json, beside \
         KEY.jpg; a parquet file needs labels other than -1; a tar of class folders must be named alone"
            .to_owned()
    } else if classes.len() < purpose.classes() {
        let (file, found) = (data.to_owned(), classes.len());
        return Err(ManifestError::TooFewLabels { file, found });
    } else if purpose == Purpose::Training && !untrained.is_empty() {
        format!(
            "has no training images of classes that the validation or test set has ({}): are training \
             shards missing?",
            few(&untrained)
        )
    } else {
        return Ok(classes.iter().map(|(it, _)| it.name.clone()).collect());
    };
    Err(refused(data, what))
}

fn samples(used: Vec<Used>, classes: &[String]) -> Vec<Sample> {
    let numbers: HashMap<&str, u32> = classes.iter().map(String::as_str).zip(0..).collect();
    let mut samples = Vec::with_capacity(used.iter().map(|it| it.shard.labels.len()).sum());
    for (used, archive) in used.into_iter().zip(0..) {
        let Used {
            prefix,
            part,
            shard,
        } = used;
        let number = |class: &Class| numbers.get(class.name.as_str()).copied();
        let labels: Vec<u32> = shard.classes.iter().filter_map(number).collect();
        let entries = shard.listing.entries.into_iter().zip(shard.labels);
        samples.extend(entries.map(|(entry, class)| Sample {
            file: DataFile {
                path: [prefix.as_str(), &entry.name].concat(),
                size: entry.size,
                label: labels[class as usize],
                part,
                group: None,
            },
            prefix: prefix.len() as u32,
            extent: (archive, entry.extent),
        }));
    }
    samples
}

/// Sorts by split, class and key, so that the order does not depend on how the images were shuffled into
/// shards. Rows, and keys that start again in each shard, are sorted by shard first.
fn sort(data: &Path, samples: &mut [Sample], by_row: bool) -> Result<(), ManifestError> {
    fn by_key(sample: &Sample) -> (Part, u32, &str) {
        let DataFile {
            path, label, part, ..
        } = &sample.file;
        (*part, *label, &path[sample.prefix as usize..])
    }
    fn by_path(sample: &Sample) -> (Part, u32, &str) {
        (sample.file.part, sample.file.label, &sample.file.path)
    }
    let mut sort_by = |order: fn(&Sample) -> (Part, u32, &str)| {
        samples.sort_unstable_by(|one, other| order(one).cmp(&order(other)));
        let mut pairs = samples.windows(2);
        let repeated = pairs.find(|pair| order(&pair[0]) == order(&pair[1]));
        repeated.map(|pair| pair[0].file.path.clone())
    };
    if !by_row && sort_by(by_key).is_none() {
        return Ok(());
    }
    sort_by(by_path).map_or(Ok(()), |path| {
        let path = excerpt(&path);
        let what = format!("holds `{path}` twice: give each image of a shard its own key");
        Err(refused(data, what))
    })
}
