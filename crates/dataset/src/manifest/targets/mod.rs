//! The targets of multi-label classification and regression. This file has the steps that follow any layout.

mod delimited;
mod folders;
pub(super) mod merge;
mod strata;

use input::text::{excerpt, printable};
use protocol::{Objective, Targets};

use super::error::{Result, few, flawed};
use super::{Manifest, Purpose, Request, trains};

/// Gives targets to the images in class folders, checks that there is something to learn, and sets the strata.
pub(super) fn finish(manifest: &mut Manifest, request: &Request) -> Result<()> {
    let refused = |what| flawed(&request.source.data, (0, what));
    if manifest.reading.lists.is_empty() {
        folders::set_targets(manifest, request).map_err(refused)?;
    }
    let by_folders = manifest.reading.label_columns().next().is_none();
    if by_folders && request.objective() == Objective::MultiLabel {
        folders::merge_copies(manifest);
    }
    let (images, outputs) = (manifest.files.len(), manifest.classes.len());
    let [noun, nouns] = request.objective().output_nouns();
    if images == 0 || outputs == 0 {
        return Err(refused(format!(
            "no image has a {noun}: name the columns of the {nouns} with --label-column"
        )));
    }
    if images.saturating_mul(outputs) > Targets::MAX_CELLS {
        return Err(refused(format!(
            "{images} images times {outputs} {nouns} exceed the limit of {}: use fewer of either",
            Targets::MAX_CELLS
        )));
    }
    if request.purpose == Purpose::Training {
        let note = check_variation(manifest, request.objective()).map_err(refused)?;
        manifest.notes.extend(note);
    }
    strata::assign(&mut manifest.files, request.objective(), outputs);
    Ok(())
}

/// Refuses a constant target, and labels that are all constant. Returns a note if only some labels are.
fn check_variation(manifest: &Manifest, objective: Objective) -> Result<Option<String>, String> {
    let training = manifest.files.iter().filter(|file| trains(file.part));
    // For each output, these are the number of zeros and the range of the other known values.
    let mut ranges =
        vec![(training.clone().count(), f32::INFINITY, f32::NEG_INFINITY); manifest.classes.len()];
    for (output, value) in training.flat_map(|file| file.targets.iter()) {
        let (zeros, low, high) = &mut ranges[output as usize];
        (*zeros, *low, *high) = (*zeros - 1, low.min(value), high.max(value));
    }
    let varies = |(zeros, low, high): &(usize, f32, f32)| low < high || low == high && *zeros > 0;
    let named = manifest.classes.iter().zip(&ranges);
    let constant = named.filter(|(_, range)| !varies(range));
    let constant = Vec::from_iter(constant.map(|(name, _)| name.clone()));
    match constant.first() {
        None => Ok(None),
        Some(name) if objective == Objective::Regression => Err(format!(
            "the target `{}` is constant or empty in the training images: name other columns with --label-column",
            excerpt(name)
        )),
        _ if constant.len() < ranges.len() => Ok(Some(printable(&format!(
            "labels that lack positive or negative training images, and so cannot be learned: {}",
            few(&constant)
        )))),
        _ if ranges.iter().all(|(_, low, high)| low > high) => {
            Err("no training image has a label: name the columns of the labels with --label-column".to_owned())
        }
        _ => Err("no label has both positive and negative training images: in a column of 0 and 1, an empty cell \
                  means that the label is not known, so write 0 where it is absent"
            .to_owned()),
    }
}
