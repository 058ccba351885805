//! The pass over images that all inference commands make. It decodes them batch by batch for each member of a model,
//! and compares them with the images of its training.

use common::marks::Mark;
use dataset::storage::REQUESTS_AT_ONCE;
use models::preprocessing::Preprocessing;
use raster::profile::{Profile, differences};
use tch::{Device, Kind, Tensor};
use worker_data::cache::batch_shape;
use worker_data::decode::{DecodeError, decode_and_observe};
use worker_data::pipeline::{BATCHES_AHEAD, Pipeline, Work};
use worker_data::{DataError, ImageFile, Normaliser, ReadError, Transform};

use super::Result;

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
    pub(super) batch_size: usize,
    pub(super) device: Device,
    pub(super) threads: u32,
}

/// The images of a batch in the order of their files, each with its index.
pub(super) type Batch = Vec<(usize, Result<Input, DecodeError>)>;

impl Pass<'_> {
    /// Passes the batches of `files` to `consume`, and decodes the next ones meanwhile. An unreadable image is no error,
    /// but a failure of its bucket is.
    pub(super) fn run(
        self,
        files: &[Numbered<'_>],
        mut consume: impl FnMut(Batch) -> Result<()>,
    ) -> Result<()> {
        let threads = (self.threads as usize).min(files.len()).max(1);
        let pipeline = Pipeline {
            threads,
            min_readers: REQUESTS_AT_ONCE,
            ahead: BATCHES_AHEAD,
            read: &|file: &ImageFile| (file, Some(file.read())),
            decode: &|(file, downloaded): (&ImageFile, Option<_>)| match downloaded
                .unwrap_or_else(|| file.read())
            {
                Err(ReadError::Bucket(error)) => Err(error),
                Err(error) => Ok(Err(error.into())),
                Ok(bytes) => Ok(decode(&bytes, self.readers)),
            },
        };
        let batches = files.chunks(self.batch_size);
        let work = (batches.clone()).map(|files| Ok(files.iter().map(work).collect()));
        pipeline.run(work, |loaded| {
            Ok(batches.zip(loaded).try_for_each(|(files, images)| {
                let numbered = files.iter().zip(images?);
                let batch = numbered.map(|((index, _), image)| Ok((*index, image?)));
                consume(batch.collect::<Result<_>>()?)
            }))
        })?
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
            let images = cuda::stage(&pixels, self.device)
                .map_err(DataError::from)?
                .f_view(shape)?;
            Ok(Normaliser::new(preprocessing, size, self.device, Kind::Float)?.apply(&images)?)
        };
        self.readers.iter().enumerate().map(tensor).collect()
    }
}

/// The size of a file is not known, so only downloads are read ahead of their decoding.
fn work<'a, B>((_, file): &Numbered<'a>) -> Work<&'a ImageFile, (&'a ImageFile, Option<B>)> {
    match file.is_in_bucket() {
        true => Work::Read(file, 0),
        false => Work::Decode((file, None)),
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
