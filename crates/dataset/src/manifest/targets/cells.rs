//! Counts the positive, negative and unknown cells of each label.

use input::text::printable;
use serde::Serialize;

use crate::manifest::Manifest;

/// The number of labels, and of characters of their names, that fit in a note.
const NAMED: usize = 20;
const NAME_LENGTH: usize = 26;

/// The number of images that have a label, that lack it, and for which that is not known.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize)]
pub struct Cells {
    pub positive: usize,
    pub negative: usize,
    pub unknown: usize,
}

impl Cells {
    /// Counts the cells of each label of a multi-label data set.
    pub fn of(manifest: &Manifest) -> Vec<Self> {
        let all_negative = Self {
            negative: manifest.files.len(),
            ..Self::default()
        };
        let mut labels = vec![all_negative; manifest.classes.len()];
        for (output, value) in manifest.files.iter().flat_map(|file| file.targets.iter()) {
            let cells = &mut labels[output as usize];
            cells.negative -= 1;
            match value.is_nan() {
                true => cells.unknown += 1,
                false => cells.positive += 1,
            }
        }
        labels
    }

    /// The start of the note with the counts, for a reader that shows them in its own way.
    pub const NOTE: &str = "positive/negative/unknown cells of each label";
}

/// Returns the note with the counts. Of too many labels, it names those with the fewest images on either side.
pub(super) fn counts_note(names: &[String], labels: &[Cells]) -> String {
    let mut named = Vec::from_iter(names.iter().zip(labels));
    if named.len() > NAMED {
        named.sort_by_key(|(_, cells)| cells.positive.min(cells.negative));
    }
    let counts = named.iter().take(NAMED).map(|(name, cells)| {
        let name = String::from_iter(name.chars().take(NAME_LENGTH));
        let (positive, negative, unknown) = (cells.positive, cells.negative, cells.unknown);
        format!("{name} {positive}/{negative}/{unknown}")
    });
    let (start, counts) = (Cells::NOTE, Vec::from_iter(counts).join(", "));
    printable(&match named.len().saturating_sub(NAMED) {
        0 => format!("{start}: {counts}"),
        more => format!("{start}: {counts}, and {more} more that `check --json` lists"),
    })
}

/// Returns a note that counts the cells of a multi-label table whose label is unknown, or `None` if there are none. The
/// note suggests `--empty-cells negative`, unless `has_empty_cells_flag` says that the user has given that setting.
pub(super) fn unknown_note(
    labels: &[Cells],
    images: usize,
    has_empty_cells_flag: bool,
) -> Option<String> {
    let unknown: usize = labels.iter().map(|cells| cells.unknown).sum();
    let advice = match has_empty_cells_flag {
        true => "",
        false => "; if an empty cell means that the label is absent, give --empty-cells negative",
    };
    (unknown > 0).then(|| {
        format!(
            "the label is unknown in {unknown} of the {} cells, which the loss and the metrics leave out{advice}",
            images * labels.len()
        )
    })
}
