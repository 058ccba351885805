//! The feature cache: the outputs of the frozen stages, in GPU memory or in [`Records`]. It uses at most as
//! much space as it leaves free. An output that is not cached is recomputed.

use std::collections::HashMap;
use std::error::Error;

use models::{Model, Readout};
use tch::{Kind, Tensor};
use worker_control::TrainError;
use worker_data::{Records, Transform};

use crate::features::StoredFeatures;
use crate::trainer::context::Context;
use crate::trainer::failure::environment;

/// An upper bound on the bytes of the classifier's input for one image, among the backbones of `--recipe auto`.
const POOLED_BYTES: usize = 8 << 10;
/// The same for a multilayer head.
const MULTILAYER_BYTES: usize = 384 << 10;
/// The most images for which a multilayer head uses the cache. Its features are large, and few are read again.
const MAX_MULTILAYER_IMAGES: usize = 4096;
/// The distance between the regions of a study's candidates. The file is sparse, and ext4 allows 512 of them.
const REGION_BYTES: u64 = 32 << 30;

/// The two kinds of cached outputs. Those of one kind have the same shape and dtype.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) enum Outputs {
    #[default]
    OfTraining,
    /// Those that validation computes while training uses mixed precision.
    InFp32,
}

/// The cached output of the frozen stages for each image.
#[derive(Debug, Default)]
pub(crate) struct FeatureCache {
    place: Place,
    /// A hash that identifies the weights that computed the outputs.
    key: u64,
    /// The number of images in the data set.
    images: u32,
    /// The kind of outputs that is read and written.
    outputs: Outputs,
    /// The shape and dtype of each kind of output; `None` until the first is stored.
    layouts: [Option<(Vec<i64>, Kind)>; 2],
    is_full: bool,
    /// The features on disk that stand in for computing a missing output.
    pub(crate) stored: Option<StoredFeatures>,
}

#[derive(Debug, Default)]
enum Place {
    #[default]
    Nowhere,
    Gpu(u32, HashMap<u32, Tensor>),
    File(Records),
}

impl FeatureCache {
    /// Opens a feature cache in the memory of `gpu`, if given, and otherwise in `records`, the file that the
    /// workers of this machine share.
    pub(crate) fn open(gpu: Option<u32>, records: Records) -> Self {
        Self {
            place: gpu.map_or(Place::File(records), |gpu| Place::Gpu(gpu, HashMap::new())),
            ..Self::default()
        }
    }

    /// Opens the worker's feature cache for `model` and images of this `transform`. Each backbone and `readout` of
    /// `--recipe auto` has its own part of the file, so that the features of its trial are still there if it is chosen.
    pub(crate) fn of_model(
        context: &Context<'_>,
        model: Model,
        readout: Readout,
        transform: Transform,
    ) -> Result<Self, TrainError> {
        let (setup, images) = (context.setup, context.data.cache.images());
        if readout == Readout::Multilayer && images > MAX_MULTILAYER_IMAGES {
            return Ok(Self::default());
        }
        let file = setup.cache.features.try_clone().map_err(environment)?;
        let region = &setup.cache_region;
        let owner = format!("{} {transform:?}", region.owner);
        let earlier = Model::BACKBONES.iter().position(|other| *other == model);
        let earlier = earlier.unwrap_or(0);
        let skipped = images
            * match readout {
                Readout::LastLayer => earlier * POOLED_BYTES,
                Readout::Multilayer => {
                    Model::BACKBONES.len() * POOLED_BYTES + earlier * MULTILAYER_BYTES
                }
            };
        let start = u64::from(region.features) * REGION_BYTES + skipped as u64;
        let records = Records::new(file, &owner).starting_at(start);
        Ok(Self {
            images: images as u32,
            ..Self::open(context.compute.gpu(), records)
        })
    }

    /// Selects the frozen weights by their `key`. Outputs stored under another key are no longer returned.
    pub(crate) fn select(&mut self, key: u64) {
        if key != self.key {
            (self.key, self.layouts, self.is_full) = (key, [None, None], false);
            if let Place::Gpu(_, outputs) = &mut self.place {
                outputs.clear();
            }
        }
    }

    pub(crate) fn switch_to(&mut self, outputs: Outputs) {
        self.outputs = outputs;
    }

    /// Returns the place of an image's output. Those in fp32 are no shorter than those of training, and lie behind them.
    fn slot(&self, image: u32) -> u32 {
        image + self.outputs as u32 * self.images
    }

    pub(crate) fn is_open(&self) -> bool {
        !matches!(self.place, Place::Nowhere)
    }

    pub(crate) fn holds_gpu_memory(&self) -> bool {
        matches!(&self.place, Place::Gpu(_, outputs) if !outputs.is_empty())
    }

    /// Disables the cache and frees its space, including entries that other workers stored.
    pub(crate) fn close(&mut self) {
        if let Place::File(records) = std::mem::take(&mut self.place)
            && let Err(reason) = records.clear()
        {
            tracing::warn!(%reason, "cannot free the feature cache");
        }
    }

    pub(crate) fn get(&self, image: u32) -> Option<Tensor> {
        let image = self.slot(image);
        match &self.place {
            Place::Nowhere => None,
            Place::Gpu(_, outputs) => outputs.get(&image).map(Tensor::shallow_clone),
            Place::File(records) => {
                let (shape, kind) = self.layouts[self.outputs as usize].as_ref()?;
                let length = shape.iter().product::<i64>() as usize * kind.elt_size_in_bytes();
                let bytes = records.get(self.key, image, length)?;
                Tensor::f_from_data_size(&bytes, shape, *kind).ok()
            }
        }
    }

    /// Stores one row of `outputs` for each of `images`, unless the cache is full.
    pub(crate) fn put(&mut self, images: &[u32], outputs: &Tensor) {
        self.layouts[self.outputs as usize] = Some((outputs.size().split_off(1), outputs.kind()));
        let slots = Vec::from_iter(images.iter().map(|image| self.slot(*image)));
        if !self.is_full
            && let Err(reason) = self.write(&slots, outputs)
        {
            self.is_full = true;
            tracing::warn!(
                %reason,
                "the feature cache is full: the features of the remaining images are recomputed in each epoch"
            );
        }
    }

    fn write(&mut self, images: &[u32], outputs: &Tensor) -> Result<(), Box<dyn Error>> {
        let length = outputs.numel() / images.len() * outputs.kind().elt_size_in_bytes();
        match &mut self.place {
            Place::Nowhere => {}
            Place::Gpu(gpu, kept) => {
                let taken = (kept.len() * length) as u64;
                if taken >= cuda::free_memory(*gpu)? {
                    return Err(format!("it uses {} MiB of GPU memory", taken >> 20).into());
                }
                // Copy, because a view would keep its whole base tensor alive.
                let mut own = outputs.f_empty_like()?;
                own.f_copy_(outputs)?;
                kept.extend(images.iter().copied().zip(own.f_unbind(0)?));
            }
            Place::File(records) => {
                records.check_room()?;
                let mut bytes = vec![0; images.len() * length];
                outputs.f_copy_data_u8(&mut bytes, outputs.numel())?;
                for (image, record) in images.iter().zip(bytes.chunks(length)) {
                    records.put(self.key, *image, record)?;
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn outputs_in_fp32_and_those_of_training_do_not_replace_each_other() {
        let records = Records::new(tempfile::tempfile().unwrap(), "run");
        let mut cache = FeatureCache {
            images: 2,
            ..FeatureCache::open(None, records)
        };
        let exact = Tensor::from_slice(&[0.1_f32, 0.2, 0.3, 0.4]).view([2, 2]);
        let kinds = [
            (Outputs::OfTraining, exact.to_kind(Kind::BFloat16)),
            (Outputs::InFp32, exact),
        ];
        for (kind, outputs) in &kinds {
            cache.switch_to(*kind);
            assert!(cache.get(0).is_none());
            cache.put(&[0, 1], outputs);
        }
        for (kind, outputs) in &kinds {
            cache.switch_to(*kind);
            let found = Tensor::stack(&[0, 1].map(|image| cache.get(image).unwrap()), 0);
            assert!(found.equal(outputs), "{kind:?}");
        }
    }
}
