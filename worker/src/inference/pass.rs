//! The pass over images that all inference commands make. It decodes them batch by batch for each member of a model,
//! and compares them with the images of its training.

use std::panic::resume_unwind;

use common::marks::Mark;
use dataset::storage;
use models::preprocessing::Preprocessing;
use raster::profile::{Profile, differences};
use tch::{Device, Kind, Tensor};
use worker_data::cache::batch_shape;
use worker_data::decode::{DecodeError, decode_and_observe};
use worker_data::{ImageFile, Normaliser, ReadError, Transform};

use super::Result;

/// The number of images in a batch. libtorch rounds differently in batches of other sizes, so a change alters the last
/// bits of a command's results.
#[derive(Clone, Copy)]
pub(super) enum BatchSize {
    /// The size for `worker review` and `worker teach`, which share their cached features.
    Review = 16,
    Predict = 32,
    Survey = 64,
}

/// How a model reads images, and what it was trained on.
#[derive(Clone, Copy)]
pub(super) struct Reader<'a> {
    pub(super) transform: Transform,
    pub(super) profile: Option<&'a Profile>,
}

impl Reader<'_> {
    /// Returns the reader of pretrained weights, which do not say what they were trained on.
    pub(super) fn plain(preprocessing: Preprocessing) -> Self {
        Self {
            transform: Transform::plain(preprocessing),
            profile: None,
        }
    }
}

/// A readable image.
pub(super) struct Input {
    /// The pixels for each reader.
    pub(super) pixels: Vec<Vec<u8>>,
    /// At most one mark of each kind.
    pub(super) marks: Vec<Mark>,
}

/// An image file, with the index by which the caller knows it.
pub(super) type Numbered<'a> = (usize, &'a ImageFile);

#[derive(Clone, Copy)]
pub(super) struct Pass<'a> {
    /// An image is unreadable if any of these cannot read it.
    pub(super) readers: &'a [Reader<'a>],
    pub(super) batch_size: BatchSize,
    pub(super) device: Device,
    pub(super) threads: u32,
}

/// The images of a batch in the order of their files, each with its index.
pub(super) type Batch = Vec<(usize, Result<Input, DecodeError>)>;

impl Pass<'_> {
    /// Decodes `files` one batch at a time. A batch fails only if a bucket does.
    pub(super) fn batches(self, files: &[Numbered<'_>]) -> impl Iterator<Item = Result<Batch>> {
        files
            .chunks(self.batch_size as usize)
            .map(move |files| self.decode_batch(files))
    }

    /// Returns the readable images of `batch` as one normalized tensor for each reader, or no tensor if there are none.
    pub(super) fn tensors(self, batch: &Batch) -> Result<Vec<Tensor>> {
        let count = readable(batch).count();
        if count == 0 {
            return Ok(Vec::new());
        }
        let tensor = |(at, reader): (usize, &Reader<'_>)| {
            let preprocessing = reader.transform.preprocessing;
            let size = reader.transform.size();
            let pixels: Vec<_> = readable(batch)
                .map(|(_, input)| &input.pixels[at][..])
                .collect();
            let shape = batch_shape(count, &preprocessing, size);
            let images = Tensor::f_from_slice(&pixels.concat())?.f_view(shape)?;
            Ok(Normaliser::new(preprocessing, size, self.device, Kind::Float)?.apply(&images)?)
        };
        self.readers.iter().enumerate().map(tensor).collect()
    }

    fn decode_batch(self, files: &[Numbered<'_>]) -> Result<Batch> {
        let mut sources: Vec<_> = files.iter().map(|file| (*file, None)).collect();
        if files.iter().any(|(_, file)| file.is_in_bucket()) {
            let read = storage::read_each(files, |(_, file)| file.read());
            for ((_, downloaded), bytes) in sources.iter_mut().zip(read) {
                *downloaded = match bytes {
                    Err(ReadError::Bucket(error)) => return Err(error.into()),
                    bytes => bytes.ok(),
                };
            }
        }
        let each = files.len().div_ceil(self.threads.max(1) as usize);
        let decode = |((_, file), downloaded): &(Numbered<'_>, Option<Vec<u8>>)| match downloaded {
            Some(bytes) => decode(bytes, self.readers),
            None => decode(&file.read()?, self.readers),
        };
        std::thread::scope(|scope| {
            // Collect, so that all threads start before the first is joined.
            let threads: Vec<_> = sources
                .chunks(each)
                .map(|part| scope.spawn(|| part.iter().map(decode).collect::<Vec<_>>()))
                .collect();
            let decoded = threads
                .into_iter()
                .flat_map(|thread| thread.join().unwrap_or_else(|panic| resume_unwind(panic)));
            Ok(files.iter().map(|(index, _)| *index).zip(decoded).collect())
        })
    }
}

/// Returns the readable images of `batch` with their indices. They are the rows of its [tensors](Pass::tensors).
pub(super) fn readable(batch: &Batch) -> impl Iterator<Item = (usize, &Input)> {
    batch
        .iter()
        .filter_map(|(index, input)| Some((*index, input.as_ref().ok()?)))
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
