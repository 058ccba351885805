//! Finds images by their content in collections of unlabelled images.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::path::{Path, PathBuf};

use input::file_name::{to_path, to_text};

use super::Origin;
use crate::content_id::ContentId;
use crate::image_file::ImageFile;
use crate::manifest::error::Result;
use crate::manifest::names::folder_and_name;
use crate::manifest::{Companions, Source, exists, list_images};
use crate::storage;

/// Returns the `wanted` images, each with its collection. It looks in `source.unlabelled`, then where the
/// images were, and last in the data. An image that is in none of these is left out.
pub fn locate<'a>(
    wanted: impl IntoIterator<Item = (ContentId, &'a Origin)>,
    source: &Source,
) -> Result<HashMap<ContentId, (ImageFile, PathBuf)>> {
    let mut search = Search::default();
    let mut recorded = BTreeSet::new();
    for (id, origin) in wanted {
        search.missing.insert(id, &origin.entry);
        recorded.insert(&origin.collection);
    }
    let collections = source
        .unlabelled
        .iter()
        .chain(recorded)
        .chain([&source.data]);
    let collections = Vec::from_iter(collections.filter(|collection| exists(collection)));
    // Files that have kept their names are found without listing a collection, which may be large.
    for collection in &collections {
        let file =
            |entry: &&str| ImageFile::Plain(to_text(collection.join(to_path(entry)).as_os_str()));
        search.examine(search.missing.values().map(file).collect(), collection);
    }
    for collection in &collections {
        if !search.missing.is_empty() {
            search.list(collection, source);
        }
        storage::check(collection)?;
    }
    Ok(search.found)
}

#[derive(Default)]
struct Search<'a> {
    /// The path that each missing image had in its collection.
    missing: HashMap<ContentId, &'a str>,
    found: HashMap<ContentId, (ImageFile, PathBuf)>,
}

impl Search<'_> {
    fn list(&mut self, collection: &Path, of_run: &Source) {
        let source = Source {
            data: collection.to_owned(),
            cache_dir: of_run.cache_dir.clone(),
            companions: Companions::Kept,
            ..Source::default()
        };
        let images = list_images(&source, &mut Vec::new()).unwrap_or_default();
        // Uncompressed images all have one size, so those with a known name are read first.
        let names: HashSet<&str> = self
            .missing
            .values()
            .map(|entry| folder_and_name(entry).1)
            .collect();
        let (namesakes, others) = images
            .into_iter()
            .partition(|image| names.contains(folder_and_name(image.path()).1));
        self.examine(namesakes, collection);
        self.examine(others, collection);
    }

    fn examine(&mut self, mut images: Vec<ImageFile>, collection: &Path) {
        let sizes: HashSet<u64> = self.missing.keys().map(|id| id.size).collect();
        images.retain(|image| {
            !sizes.is_empty() && image.size().is_some_and(|size| sizes.contains(&size))
        });
        let ids = storage::read_each(&images, |image| ContentId::read(image).ok());
        for (image, id) in images.into_iter().zip(ids) {
            if let Some(id) = id.filter(|id| self.missing.remove(id).is_some()) {
                self.found.insert(id, (image, collection.to_owned()));
            }
        }
    }
}
