//! Decodes the images of a batch for each member of a model, and compares them with those of its training.

use std::panic::resume_unwind;

use common::marks::Mark;
use dataset::storage;
use raster::profile::{Profile, differences};
use worker_data::decode::{DecodeError, decode_and_observe};
use worker_data::{ImageFile, ReadError, Transform};

use super::predict::PredictError;

/// How a model reads images, and what it was trained on.
#[derive(Clone, Copy)]
pub(crate) struct Reader<'a> {
    pub(crate) transform: Transform,
    pub(crate) profile: Option<&'a Profile>,
}

/// A readable image.
pub(crate) struct Input {
    /// The pixels for each reader.
    pub(crate) pixels: Vec<Vec<u8>>,
    /// At most one mark of each kind.
    pub(crate) marks: Vec<Mark>,
}

/// Decodes images on `threads` threads, and returns the results in the order of `files`. An image is unreadable if any
/// of the `readers` cannot read it. Fails if a bucket does.
pub(crate) fn decode_all(
    files: &[&ImageFile],
    readers: &[Reader<'_>],
    threads: u32,
) -> Result<Vec<Result<Input, DecodeError>>, PredictError> {
    let mut sources = Vec::from_iter(files.iter().map(|file| (*file, None)));
    if files.iter().any(|file| file.is_in_bucket()) {
        let read = storage::read_each(files, |file| file.read());
        for ((_, downloaded), bytes) in sources.iter_mut().zip(read) {
            *downloaded = match bytes {
                Err(ReadError::Bucket(error)) => return Err(error.into()),
                bytes => bytes.ok(),
            };
        }
    }
    let each = files.len().div_ceil(threads.max(1) as usize).max(1);
    let decode = |(file, downloaded): &(&ImageFile, Option<Vec<u8>>)| match downloaded {
        Some(bytes) => decode(bytes, readers),
        None => decode(&file.read()?, readers),
    };
    std::thread::scope(|scope| {
        let parts = sources.chunks(each).map(|part| part.iter().map(decode));
        // Collect, so that all threads start before the first is joined.
        let threads = Vec::from_iter(parts.map(|part| scope.spawn(|| Vec::from_iter(part))));
        let parts = threads.into_iter().map(|thread| thread.join());
        Ok(parts
            .flat_map(|part| part.unwrap_or_else(|panic| resume_unwind(panic)))
            .collect())
    })
}

fn decode(file: &[u8], readers: &[Reader<'_>]) -> Result<Input, DecodeError> {
    let mut input = Input {
        pixels: Vec::new(),
        marks: Vec::new(),
    };
    for Reader { transform, profile } in readers {
        let (pixels, observation) = decode_and_observe(file, *transform)?;
        input.pixels.push(pixels);
        for warning in differences(&observation, *profile, &transform.preprocessing) {
            if input.marks.iter().all(|mark| mark.kind != warning.kind) {
                input.marks.push(warning.into());
            }
        }
    }
    Ok(input)
}
