//! Collects the signatures and the features of images from a [`Pass`], or from the feature cache on disk.

use std::io;
use std::ops::Range;

use common::inference::Unreadable;
use common::marks::{Mark, Tally};
use common::review::{ReviewImage, Role};
use dataset::content_id::ContentId;
use models::Readout;
use protocol::signature::Signature;
use protocol::warning::Warning;
use tch::kind::FLOAT_CPU;
use tch::{Device, Tensor};
use worker_data::ImageFile;

use super::Result;
use super::pass::{Input, Numbered, Pass, readable};
use crate::features::{
    self, Access, Backbone, Record, RecordFile, StoredFeatures, input_key, record_values,
};
use crate::model::Network;

/// A line of the input of `worker review` and `worker teach`.
pub(super) type Image = ReviewImage<ImageFile>;

pub(super) struct Extracted {
    /// The pooled features `[images, width]`, on the CPU. The row of an unreadable image is all zeros.
    pub(super) features: Tensor,
    /// The outputs of a multilayer head, `[images, outputs]`. Those of another head follow from the features.
    multilayer_outputs: Option<Tensor>,
    /// The values of the images' records, of which those two are views.
    records: Tensor,
    /// `None` for an unreadable image.
    pub(super) signatures: Vec<Option<Signature>>,
    /// How each image differs from those of the training. An image that was not decoded has no marks.
    pub(super) marks: Vec<Vec<Mark>>,
    pub(super) unreadable: Vec<Unreadable>,
    /// The number of images that the cache had.
    pub(super) cached: usize,
}

impl Extracted {
    /// Reads all `files`. Without a `network`, their features have a width of 0. After each batch, `progress` gets the
    /// number of finished images before and after it.
    pub(super) fn from_files<'a>(
        pass: Pass<'_>,
        network: Option<&Network>,
        files: impl Iterator<Item = &'a ImageFile>,
        progress: impl Fn(Range<usize>) -> io::Result<()>,
    ) -> Result<Self> {
        let files: Vec<_> = files.enumerate().collect();
        let backbone = network.map(Backbone::of).transpose()?;
        let width = backbone.map_or(0, |backbone| backbone.width);
        let mut extracted = Self::new(files.len(), width, network)?;
        extracted.compute(
            pass,
            network,
            Access::Fill,
            &files,
            progress,
            |_, _, _, _| {},
        )?;
        Ok(extracted)
    }

    /// Like [`Self::from_files`], but does not even decode the files that an earlier call has cached. The last call of
    /// `progress` is that of an empty batch after all images, even if the cache had them all.
    pub(super) fn with_cache(
        pass: Pass<'_>,
        network: &Network,
        images: &[&Image],
        progress: impl Fn(Range<usize>) -> io::Result<()>,
    ) -> Result<Self> {
        let backbone = Backbone::of(network)?;
        let reading = ContentId::of(format!("{:?}", pass.readers[0].transform).as_bytes()).checksum;
        // The cache only saves time, so a read-only or full disk is no error.
        let cache = RecordFile::append(&backbone.path(&features::folder()), backbone.width).ok();
        let mut extracted = Self::new(images.len(), backbone.width, Some(network))?;
        let mut missing = Vec::new();
        for (index, image) in images.iter().enumerate() {
            match cache
                .as_ref()
                .and_then(|cache| cache.of_file(image.checksum ^ reading))
            {
                Some(record) => extracted.set(index, record),
                None => missing.push((index, &image.file)),
            }
        }
        extracted.cached = images.len() - missing.len();
        let store = |index: usize, input: &Input, tensor: &Tensor, record: &Record| {
            let image = images[index];
            // An unlabelled image with a warning is decoded again, so that each review repeats the warning.
            if let Some(cache) = &cache
                && (image.role != Role::Unlabelled || input.marks.is_empty())
            {
                let _ = cache.put(image.checksum ^ reading, input_key(tensor), record);
            }
        };
        extracted.compute(
            pass,
            Some(network),
            Access::Read,
            &missing,
            &progress,
            store,
        )?;
        progress(images.len()..images.len())?;
        Ok(extracted)
    }

    /// Sums up the marks of the readable images among `files`.
    pub(super) fn warnings<'a>(&self, files: impl Iterator<Item = Numbered<'a>>) -> Vec<Warning> {
        let mut tally = Tally::default();
        for (index, file) in files.filter(|(index, _)| self.is_readable(*index)) {
            tally.add(file.path(), &self.marks[index]);
        }
        tally.warnings()
    }

    pub(super) fn is_readable(&self, index: usize) -> bool {
        self.signatures[index].is_some()
    }

    /// Returns the outputs of the `network` that has read the images, for those that `select` takes from a matrix with a
    /// row for each. They are on the device of that selection.
    pub(super) fn outputs(
        &self,
        network: &Network,
        select: impl FnOnce(&Tensor) -> Tensor,
    ) -> Tensor {
        if let Some(outputs) = &self.multilayer_outputs {
            return select(outputs);
        }
        let features = select(&self.features);
        let [weight, bias] = network.head().map(|part| part.to_device(features.device()));
        features.linear(&weight, Some(bias))
    }

    fn new(images: usize, width: usize, network: Option<&Network>) -> Result<Self> {
        let records = Tensor::f_zeros([images as i64, width as i64], FLOAT_CPU)?;
        let multilayer = network.filter(|network| network.readout() == Readout::Multilayer);
        let outputs = multilayer.map(|network| network.head()[1].size()[0]);
        Ok(Self {
            features: records.slice(1, outputs, None, 1),
            multilayer_outputs: outputs.map(|outputs| records.narrow(1, 0, outputs)),
            records,
            signatures: vec![None; images],
            marks: vec![Vec::new(); images],
            unreadable: Vec::new(),
            cached: 0,
        })
    }

    /// Makes the pass over `files`. `store` gets each image that the network has seen, with its input tensor.
    fn compute(
        &mut self,
        pass: Pass<'_>,
        network: Option<&Network>,
        access: Access,
        files: &[Numbered<'_>],
        progress: impl Fn(Range<usize>) -> io::Result<()>,
        mut store: impl FnMut(usize, &Input, &Tensor, &Record),
    ) -> Result<()> {
        let signature = |input: &Input| pass.readers[0].transform.signature(&input.pixels[0]);
        let mut done = self.cached;
        let stored = network
            .filter(|_| !files.is_empty())
            .and_then(|network| StoredFeatures::open(&features::folder(), network, access));
        pass.run(files, |batch| {
            if let Some(network) = network
                && let Some(images) = pass.tensors(&batch)?.first()
            {
                let features = match &stored {
                    Some(stored) => stored.features(network, images)?,
                    None => record_values(network, images)?,
                };
                let features = features.f_to_device(Device::Cpu)?;
                for ((index, input), row) in readable(&batch).zip(0..) {
                    let record = Record {
                        signature: signature(input),
                        features: features.get(row).try_into()?,
                    };
                    store(index, input, &images.get(row), &record);
                    self.set(index, record);
                }
            }
            progress(done..done + batch.len())?;
            done += batch.len();
            for (index, decoded) in batch {
                match decoded {
                    Ok(input) => {
                        self.signatures[index].get_or_insert_with(|| signature(&input));
                        self.marks[index] = input.marks;
                    }
                    Err(error) => self.unreadable.push(Unreadable {
                        image: index,
                        error: error.to_string(),
                    }),
                }
            }
            Ok(())
        })?;
        self.cached += stored.map_or(0, |stored| stored.hits());
        Ok(())
    }

    fn set(&mut self, index: usize, record: Record) {
        self.records
            .get(index as i64)
            .copy_(&Tensor::from_slice(&record.features));
        self.signatures[index] = Some(record.signature);
    }
}
