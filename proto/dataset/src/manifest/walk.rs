//! Walks the folders of a data set.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use input::file_name::{is_utf8, to_path, to_text};
use input::text::printable;
use rustix::io::Errno;

use super::error::{ManifestError, failed};

/// The image extensions: torchvision's `IMG_EXTENSIONS`, `gif`, and `jfif`, which Windows gives to some
/// JPEGs.
pub(super) const IMAGES: [&str; 11] = [
    "jpg", "jpeg", "png", "ppm", "bmp", "pgm", "tif", "tiff", "webp", "gif", "jfif",
];

/// The folders that operating systems and tools create. They are skipped, as some hold thumbnails or deleted
/// images.
const SYSTEM_FOLDERS: [&str; 8] = [
    "lost+found",
    "__MACOSX",
    "@eaDir",
    "#recycle",
    "@Recycle",
    "$RECYCLE.BIN",
    "System Volume Information",
    "__pycache__",
];

/// The device and inode numbers that identify a directory.
type Identity = (u64, u64);

pub(super) fn is_image(name: &str) -> bool {
    IMAGES.contains(&extension(name).as_str())
}

/// Counts the images below `folder`, stopping at `most`.
pub(super) fn count(folder: &Path, most: usize) -> usize {
    let mut found = 0;
    for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
        if found == most {
            break;
        }
        found += if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            count(&entry.path(), most - found)
        } else {
            is_image(&entry.file_name().to_string_lossy()).into()
        };
    }
    found
}

fn extension(name: &str) -> String {
    let extension = Path::new(name).extension().unwrap_or_default();
    extension.to_string_lossy().to_lowercase()
}

pub(super) fn is_system_folder(folder: &str) -> bool {
    SYSTEM_FOLDERS.contains(&folder)
}

pub(super) fn require_directory(path: &Path, flag: &'static str) -> Result<(), ManifestError> {
    let named = path.to_path_buf();
    match fs::metadata(path) {
        Ok(metadata) if metadata.is_dir() => Ok(()),
        Ok(_) => Err(ManifestError::NotADirectory { flag, path: named }),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            Err(ManifestError::NotFound { flag, path: named })
        }
        Err(error) => Err(failed("read the data folder", path)(error)),
    }
}

/// Whether two paths resolve to the same directory.
pub(super) fn same(one: &Path, other: &Path) -> bool {
    match (fs::canonicalize(one), fs::canonicalize(other)) {
        (Ok(one), Ok(other)) => one == other,
        _ => false,
    }
}

/// Returns the names of the visible subfolders in bytewise order. They must be UTF-8, because they become
/// class names in reports and exported models.
pub(super) fn sub_folders(folder: &Path) -> Result<Vec<String>, ManifestError> {
    let entries = entries(folder)?.into_iter();
    let folders = entries.filter(|(_, metadata)| metadata.is_dir());
    let named = |(name, _): (String, _)| {
        if is_utf8(&name) {
            Ok(name)
        } else {
            Err(ManifestError::NotUtf8(folder.join(to_path(&name))))
        }
    };
    folders.map(named).collect()
}

/// The files and folders that a directory walk skipped, and notes about them.
#[derive(Debug, Default)]
pub struct SkippedFiles {
    /// The number of non-image files for each extension.
    files: BTreeMap<String, usize>,
    folders: BTreeSet<String>,
    /// The images that lie outside any class or split folder.
    beside: Vec<String>,
    notes: Vec<String>,
}

impl SkippedFiles {
    /// Returns the relative path and size of every image below `folder`, in bytewise order of the path.
    pub(super) fn walk(&mut self, folder: &Path) -> Result<Vec<(String, u64)>, ManifestError> {
        let mut images = Vec::new();
        let parent = folder.parent().and_then(|parent| identity(parent).ok());
        self.collect(folder, "", parent.as_slice(), &mut images)?;
        images.sort_unstable();
        Ok(images)
    }

    fn collect(
        &mut self,
        folder: &Path,
        prefix: &str,
        above: &[Identity],
        images: &mut Vec<(String, u64)>,
    ) -> Result<(), ManifestError> {
        let here = identity(folder).map_err(failed("read the folder", folder))?;
        if above.contains(&here) {
            let folder = folder.display();
            self.note(format!(
                "skipped {folder}: it is a link to a folder above it"
            ));
            return Ok(());
        }
        let above = [above, &[here]].concat();
        for (name, metadata) in entries(folder)? {
            let path = format!("{prefix}{name}");
            if metadata.is_dir() && is_system_folder(&name) {
                self.skip_folder(name);
            } else if metadata.is_dir() {
                self.collect(
                    &folder.join(to_path(&name)),
                    &format!("{path}/"),
                    &above,
                    images,
                )?;
            } else if metadata.is_file() || metadata.is_symlink() {
                match is_image(&name) {
                    // A broken symbolic link stays in the list, so that the decoder reports it.
                    true if metadata.is_symlink() => images.push((path, 0)),
                    true => images.push((path, metadata.len())),
                    false => *self.files.entry(extension(&name)).or_default() += 1,
                }
            }
        }
        Ok(())
    }

    pub(super) fn skip_folder(&mut self, folder: String) {
        self.folders.insert(folder);
    }

    /// Records an image that lies outside any class or split folder.
    pub(super) fn skip_image(&mut self, path: String) {
        self.beside.push(path);
    }

    /// Records the files that lie directly in `folder`, and so belong to no class.
    pub(super) fn look_beside_folders(&mut self, folder: &Path) -> Result<(), ManifestError> {
        let files = entries(folder)?.into_iter();
        for (name, _) in files.filter(|(_, metadata)| !metadata.is_dir()) {
            if is_image(&name) {
                self.skip_image(folder.join(to_path(&name)).display().to_string())
            } else {
                *self.files.entry(extension(&name)).or_default() += 1
            }
        }
        Ok(())
    }

    pub(super) fn note(&mut self, line: String) {
        self.notes.push(printable(&line));
    }

    /// Returns one note for each kind of skipped entry.
    pub fn lines(&self) -> Vec<String> {
        let mut lines = self.notes.clone();
        if !self.folders.is_empty() {
            let folders: Vec<&str> = self.folders.iter().map(String::as_str).collect();
            lines.push(format!("skipped system folders: {}", folders.join(", ")));
        }
        if let [first, ..] = &self.beside[..] {
            lines.push(format!(
                "skipped {} outside the class or split folders, such as {}",
                super::error::counted(&self.beside.len(), "image"),
                printable(first)
            ));
        }
        if !self.files.is_empty() {
            let kinds = self.kinds();
            lines.push(format!("skipped files without an image extension: {kinds}"));
        }
        lines
    }

    /// Summarises the non-image files by extension, such as `2 .txt, 1 .heic`.
    pub(super) fn kinds(&self) -> String {
        let kind = |(extension, files): (&String, &usize)| match extension.as_str() {
            "" => format!("{files} without an extension"),
            extension => format!("{files} .{}", printable(extension)),
        };
        let kinds: Vec<String> = self.files.iter().map(kind).collect();
        kinds.join(", ")
    }
}

fn identity(folder: &Path) -> io::Result<Identity> {
    fs::metadata(folder).map(|metadata| (metadata.dev(), metadata.ino()))
}

/// Returns the visible entries of a directory in bytewise order of the name. Symbolic links are followed; a
/// broken or circular link keeps the metadata of the link itself.
fn entries(folder: &Path) -> Result<Vec<(String, fs::Metadata)>, ManifestError> {
    let mut found = Vec::new();
    let read = || failed("read the folder", folder);
    for entry in fs::read_dir(folder).map_err(read())? {
        let entry = entry.map_err(read())?;
        let name = entry.file_name();
        if name.as_encoded_bytes().starts_with(b".") {
            continue;
        }
        let path: PathBuf = entry.path();
        let metadata = fs::metadata(&path).or_else(|error| {
            let looped = error.raw_os_error() == Some(Errno::LOOP.raw_os_error());
            if looped || error.kind() == io::ErrorKind::NotFound {
                fs::symlink_metadata(&path)
            } else {
                Err(error)
            }
        });
        let metadata = metadata.map_err(failed("read", &path))?;
        found.push((to_text(&name), metadata));
    }
    found.sort_unstable_by(|(one, _), (other, _)| one.cmp(other));
    Ok(found)
}
