//! The errors of listing a data set.

use std::io;
use std::path::{Path, PathBuf};

use input::text::{excerpt, printable, quoted};

use super::table::LineError;
use crate::archive::ArchiveError;
use crate::extension::extension;

pub(super) const STACK_THEM: &str = "stack the channels of each image into one TIFF or .npy file, as \
    `tifffile.imwrite(path, numpy.stack(channels))` does, and pass --bands all";

pub(super) type Result<T, E = ManifestError> = std::result::Result<T, E>;

/// The reason why a data set cannot be listed. Each message is one line that names the path and the remedy.
#[derive(Debug, thiserror::Error)]
pub enum ManifestError {
    #[error(transparent)]
    Bucket(#[from] bucket::Error),

    #[error(
        "no data folder at `{}`: give {flag} {}; in a container, is the volume mounted there?",
        .path.display(), wanted(flag)
    )]
    NotFound { flag: &'static str, path: PathBuf },

    #[error("`{}` is not a directory: give {flag} {}", .path.display(), wanted(flag))]
    NotADirectory { flag: &'static str, path: PathBuf },

    #[error("`{}` is {}", .path.display(), other_format(flag, .path))]
    OtherFormat { flag: &'static str, path: PathBuf },

    #[error(
        "`{}` has {}, at least 2 are required: put the images of each class into a sub-folder of its own, or list them in a FILE.csv with a column of paths and one of labels or numbers",
        .folder.display(), counted(.found, "class folder")
    )]
    TooFewClasses { folder: PathBuf, found: usize },

    #[error(
        "`{}` holds no class folders, but `{}` does: did you mean {flag} `{}`?",
        .folder.display(), .below.display(), .below.display()
    )]
    TooHigh {
        flag: &'static str,
        folder: PathBuf,
        below: PathBuf,
    },

    #[error(
        "`{}` holds {parts}, each with class folders, and no `train`: name one of them, such as \
         {flag} `{}`",
        .folder.display(), .part.display()
    )]
    Split {
        flag: &'static str,
        folder: PathBuf,
        parts: String,
        part: PathBuf,
    },

    #[error(
        "{} holds {holders}, which hold the same folders: {shared}. If those are the classes, give \
         --data {}, and --validation for another, or --classes-from leaf-folders for all. Otherwise \
         --classes-from leaf-paths makes each a class of its own, and --classes-from folders takes the top ones",
        named(.folder), named(.first)
    )]
    SameFolders {
        folder: PathBuf,
        holders: String,
        shared: String,
        first: PathBuf,
    },

    #[error(
        "`{}` holds {first} and {second}: name the one to validate on by --validation",
        .folder.display()
    )]
    TwoValidations {
        folder: PathBuf,
        first: String,
        second: String,
    },

    #[error(
        "`{}` and `{}` have different classes: {differences}; rename or remove those folders",
        .trained.display(), .other.display()
    )]
    ClassesDiffer {
        trained: PathBuf,
        other: PathBuf,
        differences: String,
    },

    #[error("`{}`{}: {}", .file.display(), place(.file, *.line), printable(.what))]
    List {
        file: PathBuf,
        /// The line number, counted from 1, or 0 for the whole file. In a JSON array it is the position.
        line: u64,
        what: String,
    },

    #[error(
        "`{}` has {}, at least 2 are required", .file.display(), counted(.found, "distinct label")
    )]
    TooFewLabels { file: PathBuf, found: usize },

    #[error(
        "none of the {count} files in `{}` exists, the first is `{}`: put the list beside \
         the images or their folder, check its separator if it is text, or give --path-column if the column {} does not name them",
        .file.display(), excerpt(&.first.display().to_string()), quoted(&excerpt(.column))
    )]
    ListWithoutFiles {
        file: PathBuf,
        first: PathBuf,
        column: String,
        count: usize,
    },

    #[error(
        "`{}` names .{} files such as `{}`, a format that is not read: convert them to PNG, JPEG or TIFF",
        .file.display(), printable(&extension(.first)), printable(&excerpt(&.first.display().to_string()))
    )]
    ListOfOtherFormat { file: PathBuf, first: PathBuf },

    #[error(
        "`{}` names images that have one file for each channel ({}), such as `{}`: {}",
        .file.display(), printable(&few(.channels)), printable(&excerpt(.first)), STACK_THEM
    )]
    ListOfChannels {
        file: PathBuf,
        channels: Vec<String>,
        first: String,
    },

    #[error(
        "{} holds several lists of images: {lists}; name one, as in --data {}, and another with --validation",
        named(.folder), named(.first)
    )]
    SeveralLists {
        folder: PathBuf,
        lists: String,
        first: PathBuf,
    },

    #[error(
        "{} holds no list of images with labels: name the list itself, or read class folders without \
         --classes-from list and the --*-column flags",
        named(.0)
    )]
    NoList(PathBuf),

    #[error(
        "{} holds {folders}, which are parts of a data set and not classes: name the list of its labels with \
         --data, or put the images into class folders; --classes-from folders takes these as classes",
        named(.folder)
    )]
    NotClasses { folder: PathBuf, folders: String },

    /// A setting of the layout cannot be applied. The text names it.
    #[error("{}", printable(.0))]
    Setting(String),

    #[error(
        "`{}` holds images, but no class folders: put those of each class into a folder with its name, or \
         list them in a FILE.csv",
        .0.display()
    )]
    NoClasses(PathBuf),

    #[error(
        "the folder `{}` has no images of a class ({}){}",
        .folder.display(), input::format::listed(), way_out(.others, .exclude.as_deref())
    )]
    NoImages {
        folder: PathBuf,
        /// A summary of the other files in the folder, by extension.
        others: String,
        /// Advice on how to leave out this folder and its siblings without images.
        exclude: Option<String>,
    },

    #[error("`{}` {flaw}", .file.display())]
    Archive { file: PathBuf, flaw: ArchiveError },

    #[error(
        "--data and --validation must both hold class folders, or both be WebDataset shards or parquet files"
    )]
    DifferentKinds,

    /// An error, and what was noticed about the data that may be its cause.
    #[error("{error}; {note}")]
    Noted { error: Box<Self>, note: String },

    #[error("{} has {what}", named(.data))]
    TooMuch { data: PathBuf, what: String },

    #[error("the name `{}` is not valid UTF-8: rename it", .0.display())]
    NotUtf8(PathBuf),

    #[error(
        "the coordinator's list of images contains `{0}`, which is a duplicate or has an invalid path or label"
    )]
    NotAnImage(String),

    #[error("cannot {action} `{}`: {source}", .path.display())]
    Io {
        action: &'static str,
        path: PathBuf,
        source: io::Error,
    },
}

impl ManifestError {
    pub(super) fn with(self, note: Option<String>) -> Self {
        let Some(note) = note else { return self };
        let error = Box::new(self);
        Self::Noted { error, note }
    }

    pub(super) fn is_about_few_classes(&self) -> bool {
        match self {
            Self::Noted { error, .. } => error.is_about_few_classes(),
            _ => matches!(self, Self::TooFewClasses { .. } | Self::TooFewLabels { .. }),
        }
    }

    pub(super) fn is_of_a_bucket(&self) -> bool {
        match self {
            Self::Noted { error, .. } => error.is_of_a_bucket(),
            _ => matches!(self, Self::Bucket(_)),
        }
    }

    /// Whether the error says that a folder does not consist of class folders.
    pub(super) fn is_about_layout(&self) -> bool {
        matches!(
            self,
            Self::TooFewClasses { .. }
                | Self::TooHigh { .. }
                | Self::Split { .. }
                | Self::SameFolders { .. }
                | Self::ClassesDiffer { .. }
                | Self::NoClasses(_)
                | Self::NoImages { .. }
                | Self::NotClasses { .. }
        )
    }
}

fn place(list: &Path, line: u64) -> String {
    match line {
        0 => String::new(),
        _ if extension(list) == "json" => format!(", entry {line}"),
        _ if ["parquet", "tar"].contains(&extension(list).as_str()) => format!(", row {line}"),
        _ => format!(", line {line}"),
    }
}

/// Formats a count with its noun, such as `1 image` or `2 images`.
pub(super) fn counted(count: &usize, noun: &str) -> String {
    let plural = if *count == 1 { "" } else { "s" };
    format!("{count} {noun}{plural}")
}

fn named(path: &Path) -> String {
    quoted(&path.display().to_string())
}

fn way_out(others: &str, exclude: Option<&str>) -> String {
    let exclude = exclude.unwrap_or("leave it out with --exclude");
    let add = match others {
        "" => ": add some".to_owned(),
        others => format!(" but {others}: add or convert some"),
    };
    format!("{add}, or {exclude}; if one of its siblings holds the classes, give that as --data")
}

/// Names the format of a file that is not read, and the remedy.
fn other_format(flag: &str, file: &Path) -> String {
    match printable(&extension(file)).as_str() {
        "manifest" => "a .manifest file of SageMaker Ground Truth, a format that is not read: rename it to .jsonl, and \
                       give --path-column source-ref and --label-column with the name of the labelling job"
            .to_owned(),
        "" => format!("a file without an extension, whose format is not known: give {flag} {}", wanted(flag)),
        other => format!("a .{other} file, a format that is not read: give {flag} {}", wanted(flag)),
    }
}

/// Describes what `flag` expects as its value.
fn wanted(flag: &str) -> &'static str {
    match flag {
        "--data" => {
            "a folder with one sub-folder per class, a list FILE.csv, a zip, tar or parquet file, or `demo`"
        }
        _ => "a folder with one sub-folder per class, or a zip, tar or parquet file",
    }
}

/// Formats up to five names, followed by the number of the remaining ones.
pub(super) fn few(names: &[String]) -> String {
    let (named, more) = names.split_at(names.len().min(5));
    let named = named.iter().map(|name| excerpt(name));
    let named = named.collect::<Vec<_>>().join(", ");
    match more.len() {
        0 => named,
        more => format!("{named} and {more} more"),
    }
}

/// Adds the path of a list to the error in one of its lines.
pub(super) fn flawed(list: &Path, (line, what): LineError) -> ManifestError {
    let (file, line) = (list.to_owned(), line.into());
    ManifestError::List { file, line, what }
}

/// Returns a closure for `map_err` that adds the path to the error of an archive.
pub(super) fn in_archive(file: &Path) -> impl FnOnce(ArchiveError) -> ManifestError {
    move |flaw| ManifestError::Archive {
        file: file.to_owned(),
        flaw,
    }
}

/// Returns a closure for `map_err` that adds the action and the path to an I/O error.
pub(super) fn failed(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> ManifestError {
    let path = path.to_path_buf();
    move |source| ManifestError::Io {
        action,
        path,
        source,
    }
}
