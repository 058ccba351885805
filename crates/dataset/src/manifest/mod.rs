//! The manifest: the list of images, in the same order on every worker.
//!
//! The manifest holds only names and sizes. The extension decides which files count as images, and the
//! decoder checks their content later, so that a bad file is reported and counted rather than silently
//! omitted.
//!
//! Its paths are the same on every machine. They are relative to the data directory, and start with the
//! split's folder if the data is already split. With `--validation`, the two directories are called `train`
//! and `validation`, wherever they are. A zip or tar file of class folders gives the same manifest as the
//! directory that unpacking it would create.

pub mod annotations;
mod arrays;
mod channels;
mod detection;
mod dicom;
mod error;
mod exclusion;
mod folder;
mod form;
mod groups;
mod known_groups;
mod layout;
mod leaves;
mod list;
mod loose;
mod masks;
mod names;
mod notes;
mod open;
mod outputs;
mod reading;
mod request;
mod selection;
mod shards;
mod source;
mod spelling;
mod suspects;
mod table;
mod targets;
mod task;
mod tree;
mod unlabelled;
mod unpacked;
mod versions;
mod walk;

use std::collections::{HashMap, HashSet};
use std::io;
use std::path::{Path, PathBuf};

use self::notes::{Note, Notes};
pub use crate::extension::Companions;
use data_encoding::HEXLOWER;
pub use error::ManifestError;
use error::Result;
pub use form::exists;
use input::file_name;
use input::text::quoted;
pub use list::is_list;
pub use names::composed;
use protocol::warning::Warning;
pub use protocol::{DataFile, Part};
pub use reading::{ListReading, Reading};
use request::{ListingRequest, Rules};
pub use settings::layout::Layout;
use sha2::{Digest, Sha256};
pub use source::Source;
pub use table::numbers::Decimal;
pub use table::text::{DELIMITERS, csv_records};
pub use targets::cells::Cells;
use task::Task;
use tree::Tree;
pub use unlabelled::{is_collection, list_images};
pub use walk::SkippedFiles;

use crate::image_file::{Archive, Extent, ImageFile, ReadError};
use crate::storage;

/// The directory that holds the class folders in Caltech101's archive.
pub const CATEGORIES: &str = "101_ObjectCategories";

pub const MAX_FILES: usize = 8_000_000;
pub const MAX_CLASSES: usize = 100_000;
/// The maximum length in bytes of a path or a class name, which is Linux's `PATH_MAX`.
pub const MAX_NAME: usize = 4096;
/// The maximum total length in bytes of all class names.
const MAX_NAMES: usize = 24 << 20;
/// The number of characters of an overlong name that an error message shows.
const SHOWN: usize = 40;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// Training requires at least two classes, each with training images.
    Training,
    /// Evaluation accepts any images of known classes.
    Evaluation,
}

impl Purpose {
    fn classes(self) -> usize {
        match self {
            Self::Training => 2,
            Self::Evaluation => 1,
        }
    }
}

/// Returns all files with an image extension below `folder`, in bytewise order of the path. Other files are
/// recorded in `found`.
pub fn images_below(
    folder: &Path,
    companions: Companions,
    found: &mut SkippedFiles,
) -> Result<Vec<PathBuf>> {
    let mut tree = Tree::default();
    tree.companions = companions;
    let images = found.walk(&tree, folder)?.into_iter();
    for note in tree.outputs_note().into_iter().chain(storage::note(folder)) {
        found.note(note);
    }
    Ok(images
        .map(|(path, _)| folder.join(file_name::to_path(&path)))
        .collect())
}

/// The sorted list of images. An image's index is its position in [`files`](Self::files).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Manifest {
    /// The directory for each path prefix. The first matching prefix applies.
    places: Vec<(String, PathBuf)>,
    archived: Archived,
    /// The images that annotations have added from elsewhere, by their paths in the manifest.
    added: HashMap<String, ImageFile>,
    /// What the data calls each group, by its number.
    group_names: HashMap<u32, String>,
    /// Class names in bytewise order, or in the order of their numbers if shards number them. A label is a
    /// position in this list. For an objective without classes, these are the names of the labels or targets.
    pub classes: Vec<String>,
    /// Every image, sorted by split, class, and bytewise order of the path or of the key in a shard.
    /// `--corrections` relabels images in place, and appends newly labelled ones.
    /// Only [`retain`](Self::retain) may remove images, because their extents in archives are kept by index.
    pub files: Vec<DataFile>,
    /// Notes for the user about skipped files and suspicious layouts, one line for each kind.
    pub notes: Vec<String>,
    /// The notes that cast doubt on the results.
    pub warnings: Vec<Warning>,
    pub reading: Reading,
}

/// The images of a manifest that lie in archives.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Archived {
    archives: Vec<Archive>,
    /// For each image, the position of its archive and its bytes there. Empty if there are no archives.
    extents: Vec<Option<(u32, Extent)>>,
}

/// Whether the files have targets instead of classes. Training refuses targets that are all 0.
fn has_targets(files: &[DataFile]) -> bool {
    files.iter().any(|file| file.targets.iter().len() > 0)
}

/// Whether an image of this part may end up in the training set.
fn trains(part: Part) -> bool {
    matches!(part, Part::Any | Part::Train)
}

/// Sorts files into manifest order.
fn sorted(mut files: Vec<DataFile>) -> Vec<DataFile> {
    files.sort_unstable_by(|one, other| {
        (one.part, one.label, &one.path).cmp(&(other.part, other.label, &other.path))
    });
    files
}

impl Manifest {
    fn new(
        layout: &'static str,
        places: Vec<(String, PathBuf)>,
        classes: Vec<String>,
        files: Vec<DataFile>,
        notes: Notes,
    ) -> Self {
        let mut manifest = Self {
            places,
            archived: Archived::default(),
            added: HashMap::new(),
            group_names: HashMap::new(),
            classes,
            files: sorted(files),
            notes: Vec::new(),
            warnings: Vec::new(),
            reading: Reading::of_tables(layout, Vec::new()),
        };
        manifest.add_notes(notes);
        manifest
    }

    /// Returns the manifest of data without labels, to which only annotations add images.
    pub fn empty() -> Self {
        Self::new(
            "unlabelled images",
            Vec::new(),
            Vec::new(),
            Vec::new(),
            Notes::default(),
        )
    }

    fn add_notes(&mut self, notes: impl IntoIterator<Item: Into<Note>>) {
        for note in notes {
            match note.into() {
                Note::Remark(text) => self.notes.push(text),
                Note::Warning(warning) => {
                    self.notes.push(warning.to_string());
                    self.warnings.push(warning);
                }
            }
        }
    }

    /// Returns the notes that are not warnings.
    pub fn remarks(&self) -> Vec<String> {
        let warnings = Vec::from_iter(self.warnings.iter().map(Warning::to_string));
        let remarks = self.notes.iter().filter(|note| !warnings.contains(note));
        remarks.cloned().collect()
    }

    /// Lists the images at any depth below `root/101_ObjectCategories/<class>`, or below `root/<class>` if
    /// that directory does not exist. Images are files with one of torchvision's `IMG_EXTENSIONS`, `.gif` or
    /// `.jfif`, in upper or lower case. Hidden names are skipped. `limit_per_class` keeps only the first
    /// images of each class. Folders named `train`, `val` and `test`, above the classes or in each class,
    /// define the split.
    pub fn scan(root: &Path, limit_per_class: Option<usize>) -> Result<Self> {
        let source = Source {
            data: root.to_owned(),
            limit_per_class,
            ..Source::default()
        };
        source.read_as(Purpose::Training, Rules::Current, &[], false)
    }

    /// Builds the manifest from the list that a coordinator sent. The images are, or will be downloaded,
    /// under `root(fingerprint)`.
    pub fn listed(
        classes: Vec<String>,
        files: Vec<DataFile>,
        root: impl FnOnce(&str) -> PathBuf,
    ) -> Result<Self> {
        let mut seen = HashSet::new();
        let labels = if has_targets(&files) {
            files.len()
        } else {
            classes.len()
        };
        for file in &files {
            // A CSV file may have absolute paths. On this worker they lie below the root too.
            let below = file.path.strip_prefix('/').unwrap_or(&file.path);
            let plain = |part: &str| !matches!(part, "" | "." | "..") && !part.contains('\0');
            let fits = below.split('/').all(plain)
                && (file.label as usize) < labels
                && file.targets.fits(classes.len());
            let is_new = seen.insert(below.to_owned());
            if !fits || !is_new {
                return Err(ManifestError::NotAnImage(file.path.clone()));
            }
        }
        let layout = "list of the coordinator";
        let mut manifest = Self::new(layout, Vec::new(), classes, Vec::new(), Notes::default());
        // The files keep the coordinator's order.
        manifest.files = files;
        let root = root(&manifest.fingerprint());
        manifest.places = vec![("/".to_owned(), root.clone()), (String::new(), root)];
        Ok(manifest)
    }

    /// Returns the hex SHA-256 of every relative path and size, plus the class and split where the path does
    /// not imply them, and the group if it was declared. Two workers have the same
    /// fingerprint exactly when they have the same list of files. It also covers any targets, and their names.
    pub fn fingerprint(&self) -> String {
        let (mut hash, has_targets) = (Sha256::new(), has_targets(&self.files));
        for name in self.classes.iter().filter(|_| has_targets) {
            hash.update((name.len() as u64).to_le_bytes());
            hash.update(name);
        }
        for file in &self.files {
            // A name has no NUL and is not empty, so no two lists give the same bytes.
            hash.update(file.path.as_bytes());
            hash.update([0]);
            hash.update(file.size.to_le_bytes());
            let class = self.classes.get(file.label as usize);
            let class = class.map_or("", String::as_str);
            let told = file.path.split_once('/').map(|(first, _)| first) == Some(class);
            if has_targets {
                hash.update([file.part as u8]);
                hash.update((file.targets.iter().len() as u64).to_le_bytes());
                for (output, value) in file.targets.iter() {
                    hash.update([output.to_le_bytes(), value.to_le_bytes()].as_flattened());
                }
            } else if !told || file.part != Part::Any {
                hash.update([0]);
                hash.update(class.as_bytes());
                hash.update([0, file.part as u8]);
            }
            if let Some(group) = file.group.filter(|group| *group < groups::FIRST_DETECTED) {
                hash.update([0, 0]);
                hash.update(group.to_le_bytes());
            }
        }
        HEXLOWER.encode(&hash.finalize())
    }

    /// Returns the manifest as an older version would have listed the same data, if that matches
    /// `fingerprint`: without groups, and perhaps without `.jfif` files or the predefined split. Otherwise
    /// returns the manifest unchanged.
    fn matching_fingerprint(self, fingerprint: &str) -> Self {
        if fingerprint.is_empty() || self.fingerprint() == fingerprint {
            return self;
        }
        let is_jfif = |file: &DataFile| file.path.to_lowercase().ends_with(".jfif");
        let mut ungrouped = self.clone();
        for file in &mut ungrouped.files {
            file.group = None;
        }
        ungrouped.reading.groups_from = None;
        if ungrouped.fingerprint() == fingerprint {
            return ungrouped;
        }
        // The versions that differed further read no archives.
        if !self.archived.archives.is_empty() {
            return self;
        }
        for (jfif, parts) in [(false, true), (true, false), (false, false)] {
            let mut older = ungrouped.clone();
            older.files.retain(|file| jfif || !is_jfif(file));
            if !parts {
                for file in &mut older.files {
                    file.part = Part::Any;
                }
            }
            older.files = sorted(older.files);
            if older.fingerprint() == fingerprint {
                return older;
            }
        }
        self
    }

    /// Returns the classes by which the images are labelled, of which there are none if they have targets.
    pub fn class_names(&self) -> &[String] {
        match has_targets(&self.files) {
            true => &[],
            false => &self.classes,
        }
    }

    /// Keeps only the images for which `keep` returns true.
    pub fn retain(&mut self, keep: impl FnMut(&DataFile) -> bool) {
        let kept: Vec<bool> = self.files.iter().map(keep).collect();
        let (mut extents, mut files) = (kept.iter(), kept.iter());
        (self.archived.extents).retain(|_| extents.next() == Some(&true));
        self.files.retain(|_| files.next() == Some(&true));
    }

    pub fn is_in_bucket(&self) -> bool {
        self.places.iter().any(|(_, folder)| bucket::is_url(folder))
            || self.added.values().any(ImageFile::is_in_bucket)
    }

    /// Fails if a bucket has failed while images were read, whatever the caller has made of that.
    pub fn check(&self) -> Result<(), bucket::Error> {
        let folders = self.places.iter().map(|(_, folder)| folder.as_path());
        let added = self.added.values().map(|image| Path::new(image.path()));
        folders.chain(added).try_for_each(storage::check)
    }

    /// Returns the bytes of the image with this index. Any number of threads may call this at once.
    pub fn read(&self, index: u32) -> Result<Vec<u8>, ReadError> {
        let absent = || io::Error::new(io::ErrorKind::NotFound, "it is not in the list of images");
        self.image(index).ok_or_else(absent)?.read()
    }

    /// Returns the image with this index in a form that another process can read, or `None` if the index is
    /// out of range.
    pub fn image(&self, index: u32) -> Option<ImageFile> {
        if let Some(image) = self.added.get(&self.files.get(index as usize)?.path) {
            return Some(image.clone());
        }
        let path = file_name::to_text(self.location(index)?.as_os_str());
        let Archived { archives, extents } = &self.archived;
        let size = self.files[index as usize].size;
        Some(match extents.get(index as usize).copied().flatten() {
            None => ImageFile::Plain(path),
            Some((archive, extent)) => archives[archive as usize].file(path, extent, size),
        })
    }

    /// Returns the path of the image with this index, or `None` if the index is out of range. The path of an
    /// image in an archive cannot be opened: [`read`](Self::read) works for all images.
    pub fn location(&self, index: u32) -> Option<PathBuf> {
        let path = &self.files.get(index as usize)?.path;
        if let Some(image) = self.added.get(path) {
            return Some(file_name::to_path(image.path()).into_owned());
        }
        let below = |(beginning, folder): &(String, PathBuf)| {
            let rest = path.strip_prefix(beginning.as_str())?;
            Some(folder.join(file_name::to_path(rest)))
        };
        self.places.iter().find_map(below)
    }
}

/// Checks that the manifest fits the size limits of the messages between the workers and the coordinator.
fn check(data: &Path, manifest: &Manifest) -> Result<()> {
    let Manifest { classes, files, .. } = manifest;
    let number = |what: &str, found: usize, limit: usize| {
        (found > limit).then(|| format!("{found} {what}; a run can have {limit}"))
    };
    let mut names = classes.iter().chain(files.iter().map(|file| &file.path));
    let long = names.find(|name| name.len() > MAX_NAME);
    let long = long.map(|name| {
        let begin: String = name.chars().take(SHOWN).collect();
        let length = name.len();
        format!(
            "a path or class of {length} bytes, which begins with {}; at most {MAX_NAME} are possible",
            quoted(&begin)
        )
    });
    let letters = classes.iter().map(String::len).sum();
    let what = number("images", files.len(), MAX_FILES)
        .or_else(|| number("classes", classes.len(), MAX_CLASSES))
        .or(long)
        .or_else(|| number("bytes in the names of its classes", letters, MAX_NAMES));
    let data = data.to_owned();
    what.map_or(Ok(()), |what| Err(ManifestError::TooMuch { data, what }))
}

#[cfg(test)]
mod tests;
