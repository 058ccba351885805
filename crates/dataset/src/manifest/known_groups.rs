//! Finds the groups of a data set to which the images of another collection belong.

use std::collections::HashMap;

use super::error::{ManifestError, Result};
use super::groups::{PATIENTS, is_dicom, patient};
use super::unlabelled::rows_of;
use super::{Manifest, Source, is_list};
use crate::image_file::ImageFile;
use crate::storage::read_each;

impl Manifest {
    /// Returns the group of this data to which each of the `images` of a `collection` belongs, by the same column or by
    /// its patient, and the number of images whose patient cannot be read. Returns `None` if the groups have another origin.
    ///
    /// # Errors
    /// If the groups come from a column that the collection lacks, because any of its images might then be of a held-out group.
    pub fn known_groups(
        &self,
        collection: &Source,
        images: &[&ImageFile],
    ) -> Result<Option<(Vec<Option<u32>>, usize)>> {
        let column = self
            .reading
            .lists
            .iter()
            .find_map(|list| list.group_column.as_deref());
        let names: Vec<Option<String>> = match (self.reading.groups_from.as_deref(), column) {
            (Some(PATIENTS), _) => read_each(images, |file| {
                let id = is_dicom(file.path()).then(|| patient(file))?;
                id.map(|id| id.to_string())
            }),
            (Some(origin), Some(column)) if origin.ends_with(column) => {
                let unknown = |cause: String| {
                    ManifestError::Setting(format!(
                        "{cause}, so unlabelled images might belong to a held-out group of {origin}: give --unlabelled a list \
                     with that column, and leave its cell empty for an image of no known group"
                    ))
                };
                if !is_list(&collection.data) {
                    return Err(unknown(format!("{} is no list", collection.data.display())));
                }
                let rows = rows_of(collection, Some(column), &mut Vec::new());
                let rows = rows.map_err(|error| unknown(error.to_string()))?;
                let cells: HashMap<_, _> = rows
                    .iter()
                    .map(|(file, group)| (file.path(), group))
                    .collect();
                images
                    .iter()
                    .map(|file| (*cells.get(file.path())?).clone())
                    .collect()
            }
            _ => return Ok(None),
        };
        let numbers: HashMap<_, _> = self
            .group_names
            .iter()
            .map(|(group, name)| (name, *group))
            .collect();
        let number = |name: &Option<String>| numbers.get(name.as_ref()?).copied();
        let by_patient = self.reading.groups_from.as_deref() == Some(PATIENTS);
        let unread = names
            .iter()
            .filter(|name| by_patient && name.is_none())
            .count();
        Ok(Some((names.iter().map(number).collect(), unread)))
    }
}
