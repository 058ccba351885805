//! The feature cache: the outputs of frozen stages, in GPU memory or in [`Records`]. It takes at most as much space as
//! it leaves free. An output that is not cached is computed again.

use std::collections::HashMap;
use std::error::Error;
use std::path::Path;

use tch::{Kind, Tensor};
use worker_data::Records;

/// One tensor for each cached image. All have the same shape and type.
#[derive(Debug, Default)]
pub(super) struct FeatureCache {
    place: Place,
    /// Identifies the weights that computed the outputs.
    key: u64,
    /// Known from the first output on.
    layout: Option<(Vec<i64>, Kind)>,
    is_full: bool,
}

#[derive(Debug, Default)]
enum Place {
    #[default]
    Nowhere,
    Gpu(u32, HashMap<u32, Tensor>),
    File(Records),
}

impl FeatureCache {
    /// On the `gpu`; else behind so many bytes of the file that the workers of the host share; else in a file of
    /// this worker.
    pub(super) fn open(gpu: Option<u32>, shared: Option<(&Path, u64)>) -> Self {
        let place = match (gpu, shared) {
            (Some(gpu), _) => Ok(Place::Gpu(gpu, HashMap::new())),
            (None, Some((path, start))) => Records::shared(path, start).map(Place::File),
            (None, None) => Records::temporary().map(Place::File),
        };
        let place = place.inspect_err(|reason| {
            tracing::warn!(
                %reason,
                "no file for the feature cache: each epoch computes the frozen layers again"
            );
        });
        Self {
            place: place.unwrap_or_default(),
            ..Self::default()
        }
    }

    /// From now on, only outputs of the function that `key` stands for are found.
    pub(super) fn select(&mut self, key: u64) {
        if key != self.key {
            (self.key, self.layout, self.is_full) = (key, None, false);
            if let Place::Gpu(_, outputs) = &mut self.place {
                outputs.clear();
            }
        }
    }

    pub(super) fn holds_gpu_memory(&self) -> bool {
        matches!(&self.place, Place::Gpu(_, outputs) if !outputs.is_empty())
    }

    /// Frees their room, also that which other workers have filled, and keeps nothing more.
    pub(super) fn close(&mut self) {
        if let Place::File(records) = std::mem::take(&mut self.place)
            && let Err(reason) = records.clear()
        {
            tracing::warn!(%reason, "cannot free the feature cache");
        }
    }

    pub(super) fn get(&self, image: u32) -> Option<Tensor> {
        match &self.place {
            Place::Nowhere => None,
            Place::Gpu(_, outputs) => outputs.get(&image).map(Tensor::shallow_clone),
            Place::File(records) => {
                let (shape, kind) = self.layout.as_ref()?;
                let length = shape.iter().product::<i64>() as usize * kind.elt_size_in_bytes();
                let bytes = records.get(self.key, image, length)?;
                Tensor::f_from_data_size(&bytes, shape, *kind).ok()
            }
        }
    }

    /// `outputs` has a row for each of `images`.
    pub(super) fn put(&mut self, images: &[u32], outputs: &Tensor) {
        self.layout = Some((outputs.size().split_off(1), outputs.kind()));
        if !self.is_full
            && let Err(reason) = self.write(images, outputs)
        {
            self.is_full = true;
            tracing::warn!(
                %reason,
                "the feature cache is full: each epoch computes the other images again"
            );
        }
    }

    fn write(&mut self, images: &[u32], outputs: &Tensor) -> Result<(), Box<dyn Error>> {
        let length = outputs.numel() / images.len() * outputs.kind().elt_size_in_bytes();
        match &mut self.place {
            Place::Nowhere => {}
            Place::Gpu(gpu, kept) => {
                let taken = (kept.len() * length) as u64;
                if taken >= c10d::cuda::free_memory(*gpu)? {
                    return Err(format!("they take {} MiB of the GPU", taken >> 20).into());
                }
                // A view would hold all the memory of which it is a part.
                let mut own = outputs.f_empty_like()?;
                own.f_copy_(outputs)?;
                kept.extend(images.iter().copied().zip(own.f_unbind(0)?));
            }
            Place::File(records) => {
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
