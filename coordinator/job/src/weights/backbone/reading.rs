//! Completes `--bands`, `--intensity-range` and `--bit-depth` of a pretrained model from a sample of the images, as a new run does.

use coordinator_config::Asked;
use dataset::image_file::ImageFile;
use input::text::printable;
use models::preprocessing::BitDepth;
use raster::survey::{self, Request, Summary};
use settings::preprocessing::Preprocessing;

use crate::error;
use crate::exit::Failure;
use crate::inference::workers::print_warnings;
use crate::request::load::set_reading;

/// The most files that are read, and the bytes beyond which there are fewer, but at least [`MIN_FILES`].
const MAX_FILES: usize = 256;
const MAX_BYTES: usize = 256 << 20;
const MIN_FILES: usize = 16;

/// Sets what `asked` leaves open in `given`, and prints the choice.
pub(super) fn complete(
    given: &mut Asked,
    asked: &Preprocessing,
    images: &[ImageFile],
) -> Result<(), Failure> {
    let first = images.iter().find_map(|image| image.read().ok());
    let affordable = MAX_BYTES / first.map_or(1, |file| file.len().max(1));
    let count = affordable.clamp(MIN_FILES, MAX_FILES).min(images.len());
    let summary = |at: usize| {
        let image = &images[at * images.len() / count];
        let is_wanted = survey::may_hold_measurements(image.path())
            && Summary::is_wanted(&image.start(survey::START).ok()?, asked);
        let file = is_wanted.then(|| image.read().ok())??;
        Summary::of(image.path().to_owned(), 0, &file, asked)
    };
    let request = Request {
        preprocessing: asked,
        has_bit_depth: false,
    };
    let summaries = Vec::from_iter((0..count).filter_map(summary));
    let choice = survey::choose(&summaries, count, request);
    let choice = choice.map_err(|line| error::data(printable(&line)))?;
    for note in &choice.notes {
        eprintln!("{}", printable(&note.replace("training images", "images")));
    }
    if let Some(depth) = choice
        .bit_depth
        .filter(|_| asked.bit_depth == BitDepth::Auto)
    {
        given.preprocessing.bit_depth = Some(depth);
        eprintln!(
            "bit depth: {depth}, which holds the brightest of the images (FINETUNE_BIT_DEPTH sets another)"
        );
    }
    print_warnings(&choice.warnings);
    set_reading(given, &choice);
    Ok(())
}
