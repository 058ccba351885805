//! Gets the features and the signatures of images from the cache on disk, and computes those that it lacks.

use common::inference::Unreadable;
use common::marks::Tally;
use common::review::{ReviewLine, Role};
use dataset::content_id::ContentId;
use protocol::signature::Signature;
use tch::{Device, Kind, Tensor};

use super::review::{BATCH_SIZE, Image, Model, say};
use crate::features::{Backbone, Record, RecordFile, input_key};
use crate::inference::predict::{Failed, decode_all, normalized};
use crate::model::Statistics;

pub(super) struct Extracted {
    /// The pooled features `[images, width]`, on the CPU. The row of an unreadable image is all zeros.
    pub(super) features: Tensor,
    /// `None` for an unreadable image.
    pub(super) signatures: Vec<Option<Signature>>,
    pub(super) unreadable: Vec<Unreadable>,
    /// How the unlabelled images differ from those of the training.
    pub(super) marks: Tally,
    pub(super) cached: usize,
}

impl Extracted {
    fn set(&mut self, at: usize, record: Record) {
        self.features
            .get(at as i64)
            .copy_(&Tensor::from_slice(&record.features));
        self.signatures[at] = Some(record.signature);
    }
}

pub(super) fn extract(model: Model<'_>, images: &[&Image]) -> Result<Extracted, Failed> {
    let backbone = Backbone::of(model.network)?;
    let transform = model.reader.transform;
    let reading = ContentId::of(format!("{transform:?}").as_bytes()).checksum;
    // The cache only saves time, so a read-only or full disk is no error.
    let mut cache = RecordFile::append(&backbone.path(model.cache_dir), backbone.width).ok();
    let mut extracted = Extracted {
        features: Tensor::f_zeros(
            [images.len() as i64, backbone.width as i64],
            (Kind::Float, Device::Cpu),
        )?,
        signatures: vec![None; images.len()],
        unreadable: Vec::new(),
        marks: Tally::default(),
        cached: 0,
    };
    let mut missing = Vec::new();
    for (at, image) in images.iter().enumerate() {
        let Some(record) = cache
            .as_ref()
            .and_then(|cache| cache.of_file(image.checksum ^ reading))
        else {
            missing.push(at);
            continue;
        };
        extracted.set(at, record);
        extracted.cached += 1;
        if image.role == Role::Unlabelled {
            extracted.marks.add(image.file.path(), &[]);
        }
    }
    for (batch, done) in missing
        .chunks(BATCH_SIZE)
        .zip((extracted.cached..).step_by(BATCH_SIZE))
    {
        say(&ReviewLine::Progress(done, images.len()))?;
        let files = Vec::from_iter(batch.iter().map(|at| &images[*at].file));
        let mut readable = Vec::new();
        for (at, decoded) in batch
            .iter()
            .zip(decode_all(&files, &[model.reader], model.threads)?)
        {
            match decoded {
                Ok(input) => readable.push((*at, input)),
                Err(error) => extracted.unreadable.push(Unreadable {
                    image: *at,
                    error: error.to_string(),
                }),
            }
        }
        if readable.is_empty() {
            continue;
        }
        let pixels = Vec::from_iter(readable.iter().map(|(_, input)| &input.pixels[0][..]));
        let inputs = normalized(&pixels.concat(), transform, model.device)?;
        let features = model.network.features(0, &inputs, Statistics::Running)?;
        for ((at, input), row) in readable.into_iter().zip(0..) {
            let record = Record {
                signature: transform.signature(&input.pixels[0]),
                features: features.get(row).to_device(Device::Cpu).try_into()?,
            };
            let is_unlabelled = images[at].role == Role::Unlabelled;
            if is_unlabelled {
                extracted.marks.add(images[at].file.path(), &input.marks);
            }
            // An image with a warning is decoded again, so that each review repeats the warning.
            if let Some(cache) = cache
                .as_mut()
                .filter(|_| !is_unlabelled || input.marks.is_empty())
            {
                let file_key = images[at].checksum ^ reading;
                let _ = cache.put(file_key, input_key(&inputs.get(row)), &record);
            }
            extracted.set(at, record);
        }
    }
    Ok(extracted)
}
