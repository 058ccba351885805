//! Keeps copies of the data's pictures and names from the users who cannot read the data.
//!
//! Such copies are in many files, from reports to logs. So this narrows the umask of the process, which its workers
//! inherit, and never widens it.

use std::collections::{HashSet, VecDeque};
use std::fs::Metadata;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use dataset::image_file::ImageFile;
use dataset::manifest::{Manifest, Source, is_list};
use input::file_name::to_path;
use rustix::fs::Mode;
use rustix::process::{getegid, umask};

use crate::space::existing;

const GROUP: u32 = 0o070;
const OTHERS: u32 = 0o007;
const READ: u32 = 0o444;
const SEARCH: u32 = 0o111;

/// The size of the sample of the images of a list, and the most entries of one folder, whose permissions are read.
const SAMPLE: usize = 64;
/// The most folders of a data set whose entries are read.
const FOLDERS: usize = 64;
/// The maximum number of folders from each of which one further image's permissions are read.
const LISTED_FOLDERS: usize = 1000;

/// The place to which a command writes. Each of its methods makes all files that this process creates from then on no
/// more readable than some data.
#[derive(Debug)]
pub struct Destination {
    /// The destination, or its nearest existing parent. A user who cannot enter it cannot read the files below it.
    folder: PathBuf,
    /// The group of new files there.
    group: u32,
}

impl Destination {
    /// `path` is a file or a folder, and need not exist.
    pub fn at(path: &Path) -> Self {
        let folder = existing(path).canonicalize().unwrap_or_default();
        let folder = match folder.is_file() {
            true => atomic_file::directory(&folder).to_owned(),
            false => folder,
        };
        let inherits = |folder: &Metadata| folder.mode() & Mode::SGID.bits() != 0;
        let inherited = folder.metadata().ok().filter(inherits);
        let group = inherited.map_or(getegid().as_raw(), |folder| folder.gid());
        Self { folder, group }
    }

    /// Protects a file, or a folder with its contents.
    pub fn protect(&self, data: &Path) {
        let excluded = Mode::from_raw_mode(self.excluded(data));
        if !excluded.is_empty() {
            let former = umask(Mode::RWXG | Mode::RWXO);
            umask(former | excluded);
        }
    }

    pub fn protect_images<'a>(&self, images: impl ExactSizeIterator<Item = &'a ImageFile>) {
        let count = images.len();
        let paths = images.map(|image| to_path(image.path()).into_owned());
        sample(paths, count).for_each(|path| self.protect(&path));
    }

    pub fn protect_listed(&self, manifest: &Manifest) {
        let count = manifest.files.len();
        let paths = (0..count as u32).filter_map(|index| manifest.location(index));
        sample(paths, count).for_each(|path| self.protect(&path));
    }

    pub fn protect_source(&self, source: &Source) {
        source
            .paths()
            .chain(source.collections())
            .for_each(|path| self.protect(path));
        // Errors are left to those that list the images.
        if source.paths().any(is_list)
            && let Ok(manifest) = source.read()
        {
            self.protect_listed(&manifest);
        }
    }

    /// Returns the permission bits of those who cannot read `data`. Data that is not on this machine counts as private.
    fn excluded(&self, data: &Path) -> u32 {
        let mut excluded = self.excluded_from(data);
        let mut folders = VecDeque::from([data.to_owned()]);
        for _ in 0..FOLDERS {
            let Some(folder) = folders.pop_front() else {
                break;
            };
            let entries = std::fs::read_dir(folder).into_iter().flatten().flatten();
            let visible = entries.filter(|entry| !entry.file_name().as_bytes().starts_with(b"."));
            for entry in visible.take(SAMPLE) {
                let path = entry.path();
                excluded |= match entry.metadata() {
                    Ok(found) if !found.is_symlink() => self.lacking(&path, &found, READ),
                    _ => self.excluded_from(&path),
                };
                folders.extend(path.is_dir().then_some(path));
            }
        }
        excluded
    }

    /// Returns the permission bits of those who cannot reach and read `path`, which may lead into an archive.
    fn excluded_from(&self, path: &Path) -> u32 {
        let file = path.ancestors().find(|above| above.is_file());
        let Ok(path) = file.unwrap_or(path).canonicalize() else {
            return GROUP | OTHERS;
        };
        let above = path.ancestors().skip(1);
        let above = above.filter(|folder| !self.folder.starts_with(folder));
        let needs = above.map(|folder| (folder, SEARCH)).chain([(&*path, READ)]);
        needs.fold(0, |excluded, (path, needed)| match path.metadata() {
            Ok(found) => excluded | self.lacking(path, &found, needed),
            Err(_) => GROUP | OTHERS,
        })
    }

    /// Returns the permission bits of those who lack the `needed` ones at `path`. Folders also need to be searchable.
    fn lacking(&self, path: &Path, found: &Metadata, needed: u32) -> u32 {
        let needed = needed | if found.is_dir() { SEARCH } else { 0 };
        let allows = |class: u32| found.mode() & needed & class == needed & class;
        // With an access control list, the group's bits are only the limit of its entries.
        let has_list =
            || rustix::fs::getxattr(path, "system.posix_acl_access", &mut [0_u8; 0]).is_ok();
        match allows(OTHERS) {
            true => 0,
            false if found.gid() == self.group && allows(GROUP) && !has_list() => OTHERS,
            false => GROUP | OTHERS,
        }
    }
}

/// Returns an evenly spaced sample of the `count` `paths`, and the first one in each folder.
fn sample(paths: impl Iterator<Item = PathBuf>, count: usize) -> impl Iterator<Item = PathBuf> {
    let (stride, mut folders) = (count / SAMPLE + 1, HashSet::new());
    let sampled = paths.enumerate().filter(move |(at, path)| {
        let is_first =
            folders.len() < LISTED_FOLDERS && folders.insert(path.parent().map(Path::to_owned));
        is_first || at % stride == 0
    });
    sampled.map(|(_, path)| path)
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::{PermissionsExt, symlink};

    use super::*;

    const PATHS: [&str; 5] = [
        "",
        "home",
        "home/data",
        "home/data/ant",
        "home/data/ant/1.jpg",
    ];

    /// Creates the [`PATHS`], which everyone can read except that `one` has this `mode`.
    fn tree(one: &str, mode: u32) -> tempfile::TempDir {
        let root = tempfile::tempdir().unwrap();
        fs::create_dir_all(root.path().join(PATHS[3])).unwrap();
        fs::write(root.path().join(PATHS[4]), "").unwrap();
        for path in PATHS {
            let mode = if path == one { mode } else { 0o755 };
            fs::set_permissions(root.path().join(path), PermissionsExt::from_mode(mode)).unwrap();
        }
        root
    }

    #[test]
    fn whoever_cannot_read_a_part_of_the_data_is_excluded() {
        for (path, mode, run, expected) in [
            ("home/data", 0o755, "run", 0),
            ("home/data", 0o700, "run", 0o077),
            ("home/data", 0o750, "run", 0o007),
            ("home/data", 0o711, "run", 0o077),
            ("home/data/ant", 0o700, "run", 0o077),
            ("home/data/ant/1.jpg", 0o600, "run", 0o077),
            ("home", 0o711, "run", 0),
            ("home", 0o700, "run", 0o077),
            ("home", 0o700, "home/runs/one", 0),
        ] {
            let root = tree(path, mode);
            let destination = Destination::at(&root.path().join(run));
            let excluded = destination.excluded(&root.path().join("home/data"));
            assert_eq!(excluded, expected, "{path} {mode:o} {run}");
        }
    }

    #[test]
    fn the_sample_of_many_images_has_one_of_each_folder() {
        let path = |at: usize| {
            PathBuf::from(format!(
                "{}/{at}.jpg",
                if at == 501 { "private" } else { "public" }
            ))
        };
        let sampled = Vec::from_iter(sample((0..1000).map(path), 1000));
        assert!(sampled.contains(&path(501)) && sampled.len() <= SAMPLE + 2);
    }

    #[test]
    fn another_group_a_link_and_an_absent_place_open_nothing() {
        let root = tree("home", 0o750);
        let mut destination = Destination::at(&root.path().join("run"));
        let links = root.path().join("links");
        fs::create_dir(&links).unwrap();
        symlink(root.path().join(PATHS[4]), links.join("1.jpg")).unwrap();
        assert_eq!(destination.excluded(&links) & OTHERS, OTHERS);
        assert_eq!(destination.excluded(&links.join("1.jpg/entry")), 0o007);
        assert_eq!(destination.excluded("s3://bucket/data".as_ref()), 0o077);
        destination.group += 1;
        assert_eq!(destination.excluded(&links), 0o077);
    }
}
