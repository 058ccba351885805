//! Tells the files of a downloaded repository or of the demo set from those that a user has added or changed.

use std::fs::{self, Metadata};
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use dataset::manifest::CATEGORIES;
use fetch::stored::{self, STAMP};

use super::decision::{Kind, Reason};
use super::inventory::DEMO_VERSION;

/// The file that older versions wrote last into a downloaded repository.
const DOWNLOADED: &str = ".downloaded";
/// The classes of the demo set of the versions that wrote no [`STAMP`], and the number of images in each.
const DEMO_CLASSES: [&str; 10] = [
    "checkerboard",
    "circle",
    "crescent",
    "cross",
    "ring",
    "spiral",
    "square",
    "star",
    "stripes",
    "triangle",
];
const DEMO_IMAGES: u32 = 200;

/// What the programs have recorded about the files that they wrote into a folder.
pub(super) enum Stamp {
    /// The contents of [`STAMP`].
    Listing(String),
    /// Older versions left only a file that they wrote last, which has this metadata.
    LastFile(Kind, Metadata),
}

impl Stamp {
    /// Reads the stamp of `folder`, which is of this `kind`.
    pub(super) fn read(folder: &Path, kind: Kind) -> Result<Self, Reason> {
        match fs::read_to_string(folder.join(STAMP)) {
            Ok(listing) => Ok(Self::Listing(listing)),
            Err(error) if error.kind() == ErrorKind::NotFound => {
                let last = match kind {
                    Kind::Demo => DEMO_VERSION,
                    _ => DOWNLOADED,
                };
                let metadata = folder.join(last).symlink_metadata();
                Ok(Self::LastFile(kind, metadata.map_err(|_| Reason::Unknown)?))
            }
            Err(error) => Err(Reason::Unchecked(error.to_string())),
        }
    }

    /// Returns whether `folder/name` belongs to the download or the demo set, and is unchanged. Otherwise a user may have
    /// added or edited it, and `cache clean` must keep it.
    pub(super) fn covers(&self, folder: &Path, name: &str, metadata: &Metadata) -> bool {
        if metadata.is_file() && [STAMP, DEMO_VERSION, DOWNLOADED].contains(&name) {
            return true;
        }
        match self {
            Self::Listing(listing) => is_listed(listing, folder, name, metadata),
            // Times alone cannot tell, because `chmod -R` and `cp -r` renew them in any order.
            Self::LastFile(kind, last) => is_usual_name(*kind, name) && !is_newer(metadata, last),
        }
    }
}

fn is_listed(listing: &str, folder: &Path, name: &str, metadata: &Metadata) -> bool {
    let mut names = listing.lines().filter_map(stored::name_in_stamp);
    if metadata.is_dir() {
        return names.any(|listed| Path::new(listed).starts_with(name));
    }
    let is_recorded = |line: String| listing.lines().any(|listed| listed == line);
    names.any(|listed| listed == name) && stored::stamp_line(folder, name).is_ok_and(is_recorded)
}

/// Returns whether older versions wrote a file or folder with this `name` into an entry of this `kind`.
fn is_usual_name(kind: Kind, name: &str) -> bool {
    if kind != Kind::Demo {
        return stored::REPOSITORY_FILES.contains(&name);
    }
    let is_image = |file: &str| (1..=DEMO_IMAGES).any(|n| file == format!("image_{n:04}.jpg"));
    match Vec::from_iter(name.split('/'))[..] {
        [CATEGORIES] => true,
        [CATEGORIES, class] => DEMO_CLASSES.contains(&class),
        [CATEGORIES, class, file] => DEMO_CLASSES.contains(&class) && is_image(file),
        _ => false,
    }
}

/// A file that was moved here has only a newer change time. After `chmod -R`, an edited one has only a newer
/// modification time.
fn is_newer(file: &Metadata, other: &Metadata) -> bool {
    let changed = |of: &Metadata| (of.ctime(), of.ctime_nsec());
    let modified = |of: &Metadata| (of.mtime(), of.mtime_nsec());
    changed(file) > changed(other) || modified(file) > modified(other)
}
