//! Recognises DICOM files without the extension `.dcm` by their content. Scanners and archives name them `IM0001`,
//! `x.IMA` or after their UID, and a name on DICOM media cannot have an extension at all (PS3.10, 8.5).

use std::collections::HashSet;
use std::path::Path;

use input::content::is_dicom;
use input::file_name::to_path;

use super::names::folder_and_name;
use super::tree::Tree;
use crate::extension::may_be_dicom;
use crate::image_file::ImageFile;

/// The preamble and the prefix `DICM`.
const START: usize = 132;
/// A folder is not examined further after this many other files, because each costs a request in a bucket.
const MAX_MISSES: usize = 8;

/// What has been seen of the folder whose files are being listed.
#[derive(Default)]
pub(super) struct DicomFinder {
    folder: String,
    /// The names of DICOM files without their digits. One file speaks for its whole series.
    series: HashSet<String>,
    misses: usize,
}

impl DicomFinder {
    /// Like [`Self::accepts`], for an entry of `folder`. It serves one folder only.
    pub(super) fn finds(&mut self, tree: &Tree, folder: &Path, name: &str) -> bool {
        !tree.goes_by_extension && self.accepts(name, || tree.file(&folder.join(to_path(name))))
    }

    /// Whether `path`, which has no image extension, is a DICOM file. `file` is called only if it must be read.
    pub(super) fn accepts(&mut self, path: &str, file: impl FnOnce() -> ImageFile) -> bool {
        let (folder, name) = folder_and_name(path);
        if !may_be_dicom(name) {
            return false;
        }
        if folder != self.folder {
            *self = Self {
                folder: folder.to_owned(),
                ..Self::default()
            };
        }
        let series = name.replace(|character: char| character.is_ascii_digit(), "");
        if self.series.contains(&series) {
            return true;
        }
        let is_one =
            self.misses < MAX_MISSES && file().start(START).is_ok_and(|start| is_dicom(&start));
        if is_one {
            self.series.insert(series);
        } else {
            self.misses += 1;
        }
        is_one
    }
}
