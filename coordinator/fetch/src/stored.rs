//! Tells the downloaded weights in a folder from the files that a user has put there.

use std::fs::File;
use std::io::{self, Write};
use std::path::Path;

use models::{Model, Pretrained};
use sha2::Sha256;

use super::sources::{self, Checksum, Source, Target};

/// The file that lists what has been downloaded into the folder of a repository, with a [`stamp_line`] for each file.
/// Workers write the same into the demo set.
pub const STAMP: &str = ".stamp";
/// The files that are downloaded from a repository, with the weights last.
pub const REPOSITORY_FILES: [&str; 2] = ["config.json", "model.safetensors"];

/// Returns the SHA-256, the size and the `name` of a file below `folder`. The size alone would not tell pretrained
/// weights from fine-tuned ones.
pub fn stamp_line(folder: &Path, name: &str) -> io::Result<String> {
    let path = folder.join(name);
    let sha256 = sources::digest::<Sha256>(&path)?;
    Ok(format!("{sha256} {} {name}", path.metadata()?.len()))
}

pub fn name_in_stamp(line: &str) -> Option<&str> {
    line.splitn(3, ' ').nth(2)
}

/// Records that the file `name` in `folder` is a download.
pub(super) fn add_to_stamp(folder: &Path, name: &str) -> io::Result<()> {
    let line = stamp_line(folder, name)? + "\n";
    let mut stamp = File::options()
        .create(true)
        .append(true)
        .open(folder.join(STAMP))?;
    stamp.write_all(line.as_bytes())
}

/// Returns the default weights of a built-in model that are stored under `name`.
fn named(name: &str) -> Option<Pretrained> {
    let mut all = Model::ALL.iter().filter_map(|model| model.pretrained());
    all.find(|weights| weights.file_name() == name || weights.torchvision_file == Some(name))
}

/// Returns whether a download of default weights has this file name.
pub fn is_default_name(name: &str) -> bool {
    named(name).is_some()
}

/// Returns whether `file` has the built-in checksum for its name, so that a download would restore it.
pub fn is_published(file: &Path) -> bool {
    let check = || {
        let name = file.file_name()?.to_str()?;
        let weights = named(name)?;
        let source = if weights.torchvision_file == Some(name) {
            sources::torchvision(&weights, |_| None)?
        } else {
            let (url, checksum) = (weights.url("main"), weights.sha256?.to_owned());
            let checksum = Checksum::Sha256(checksum);
            Source::new(Target::Weights, &url, checksum, name, weights.licence)
        };
        Some(source.mismatch(file).ok()?.is_none())
    };
    check() == Some(true)
}
