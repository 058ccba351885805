//! The targets of multi-label classification and regression. This file has the steps that follow any layout.

pub(super) mod cells;
mod delimited;
mod extremes;
mod folders;
pub(super) mod merge;
pub(super) mod strata;
mod vectors;
mod verbatim;

use cells::Cells;
use input::text::excerpt;
use protocol::warning::{Warning, WarningKind};
use protocol::{Objective, Targets};

use super::error::{ManifestError, Result, few, flawed};
use super::{ListingRequest, Manifest, Purpose, trains};

/// Gives labels to the images in class folders, checks that there is something to learn, and sets the strata.
pub(super) fn finish_labels(manifest: &mut Manifest, request: &ListingRequest) -> Result<()> {
    let refused = |what| flawed(&request.source.data, (0, what));
    if manifest.reading.lists.is_empty() {
        folders::set_labels(manifest, request.known);
    }
    if manifest.reading.label_columns().next().is_none() {
        folders::merge_copies(manifest);
    }
    check_size(manifest, request).map_err(refused)?;
    let (labels, images) = (Cells::of(manifest), manifest.files.len());
    let has_chosen = request.source.layout.empty_cells.is_some();
    // A run shows only so many notes, so these come first.
    let mut notes = Vec::from_iter(cells::unknown_note(&labels, images, has_chosen));
    if request.purpose == Purpose::Training {
        notes.push(cells::counts_note(&manifest.classes, &labels));
        let warning = check_labels(manifest).map_err(refused)?;
        manifest.add_notes(warning);
    }
    manifest.notes.splice(0..0, notes);
    strata::by_labels(&mut manifest.files, manifest.classes.len());
    Ok(())
}

/// Gives numbers to the images in folders, refuses a constant target, and sets the strata.
pub(super) fn finish_numbers(manifest: &mut Manifest, request: &ListingRequest) -> Result<()> {
    refuse_label_flags(request)?;
    let refused = |what| flawed(&request.source.data, (0, what));
    if manifest.reading.lists.is_empty() {
        folders::set_numbers(manifest, request.known).map_err(refused)?;
        let rows = Vec::from_iter(manifest.files.iter().map(|file| &file.targets));
        let place = |at: usize| format!("for {}", excerpt(&manifest.files[at].path));
        let note = extremes::note(&manifest.classes, &rows, place);
        manifest.add_notes(note);
    }
    check_size(manifest, request).map_err(refused)?;
    if request.purpose == Purpose::Training
        && let Some(name) = constant_outputs(manifest).first()
    {
        return Err(refused(format!(
            "the target `{}` is constant or empty in the training images: name other columns with --label-column",
            excerpt(name)
        )));
    }
    strata::by_numbers(&mut manifest.files, manifest.classes.len());
    Ok(())
}

/// Checks that there is something to learn after corrections have changed the labels or the numbers.
pub(super) fn check_corrected(manifest: &mut Manifest, request: &ListingRequest) -> Result<()> {
    let objective = request.objective();
    if objective.has_classes() {
        return Ok(());
    }
    let constant = constant_outputs(manifest);
    let [_, nouns] = objective.output_nouns();
    let cause = format!(
        "with --corrections, these {nouns} are the same in all training images: {}",
        few(&constant)
    );
    let remedy = "label images in which they differ";
    if manifest.classes.is_empty() {
        return Err(ManifestError::Setting(format!(
            "the decisions name no {nouns}: add some on the page"
        )));
    }
    if constant.len() == manifest.classes.len()
        || objective == Objective::Regression && !constant.is_empty()
    {
        return Err(ManifestError::Setting(format!("{cause}; {remedy}")));
    }
    manifest.add_notes(
        constant
            .first()
            .map(|_| Warning::new(WarningKind::Targets, cause, remedy)),
    );
    check_size(manifest, request).map_err(ManifestError::Setting)
}

/// Refuses the flags that say what the cells of labels mean, in a task that has no such cells.
pub(super) fn refuse_label_flags(request: &ListingRequest) -> Result<()> {
    let layout = &request.source.layout;
    let flag =
        (layout.empty_cells.map(|_| "--empty-cells")).or(layout.minus_one.map(|_| "--minus-one"));
    flag.map_or(Ok(()), |flag| {
        Err(ManifestError::Setting(format!(
            "{flag} applies only to --task multi-label: leave it out"
        )))
    })
}

fn check_size(manifest: &Manifest, request: &ListingRequest) -> Result<(), String> {
    let (images, outputs) = (manifest.files.len(), manifest.classes.len());
    let [noun, nouns] = request.objective().output_nouns();
    if images == 0 || outputs == 0 {
        return Err(format!(
            "no image has a {noun}: name the columns of the {nouns} with --label-column"
        ));
    }
    if images.saturating_mul(outputs) > Targets::MAX_CELLS {
        return Err(format!(
            "{images} images times {outputs} {nouns} exceed the limit of {}: use fewer of either",
            Targets::MAX_CELLS
        ));
    }
    Ok(())
}

/// Returns the outputs that have fewer than two known values in the training images.
fn constant_outputs(manifest: &Manifest) -> Vec<String> {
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
    constant.map(|(name, _)| name.clone()).collect()
}

/// Refuses labels that are all constant. Returns a note if only some are.
fn check_labels(manifest: &Manifest) -> Result<Option<Warning>, String> {
    let constant = constant_outputs(manifest);
    let training = manifest.files.iter().filter(|file| trains(file.part));
    let mut values = training.flat_map(|file| file.targets.iter());
    if constant.is_empty() {
        Ok(None)
    } else if constant.len() < manifest.classes.len() {
        let cause = format!(
            "labels that lack positive or negative training images cannot be learned, and are predicted always or \
             never: {}",
            few(&constant)
        );
        let remedy = "if an empty cell means that a label is absent, give --empty-cells negative";
        let warning = Warning::new(WarningKind::Targets, cause, remedy);
        Ok(Some(warning.with_count(constant.len())))
    } else if values.all(|(_, value)| value.is_nan()) {
        Err(
            "no training image has a label: name the columns of the labels with --label-column"
                .to_owned(),
        )
    } else {
        Err("no label has both positive and negative training images: in a column of 0 and 1, an empty cell means \
             that the label is not known, so write 0 where it is absent, or give --empty-cells negative"
            .to_owned())
    }
}
