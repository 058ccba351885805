//! The feature cache on disk, which outlasts a run. Commands that learn from a data set fill it. `embed` and
//! `predict --raw` only read it, so that a service stores nothing of its images.
//!
//! Each backbone has one file, which is named by the hash of its features for a fixed input. Other weights, kernels,
//! processors or image sizes therefore get another file. A record is found by the hash of its input tensor, so a hit
//! never depends on how the image was decoded. A review also finds it by the hash of its file, to skip the decoding.

mod records;

use std::cell::Cell;
use std::path::{Path, PathBuf};

use common::cache_dirs::{self, FEATURES};
use dataset::content_id::ContentId;
use models::Readout;
pub(crate) use records::{Record, RecordFile};
use tch::kind::FLOAT_CPU;
use tch::{Device, Kind, Tensor};

use crate::model::{Network, Statistics, no_grad};

/// What identifies the features of a network.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Backbone {
    hash: u64,
    pub(crate) width: usize,
}

impl Backbone {
    pub(crate) fn of(network: &Network) -> Result<Self, kernels::Error> {
        let features = no_grad(|| record_values(network, &fixed_input(network)))?;
        Ok(Self {
            hash: hash(&features),
            width: features.numel(),
        })
    }

    pub(crate) fn path(self, folder: &Path) -> PathBuf {
        folder.join(format!("{:016x}.{FEATURES}", self.hash))
    }
}

/// Returns the image whose features identify a backbone.
fn fixed_input(network: &Network) -> Tensor {
    let shape = network.input_shape().channels_last(1);
    let pattern =
        Tensor::arange(shape.iter().product::<i64>(), FLOAT_CPU).remainder(251) / 64.0 - 2.0;
    let [weight, _] = network.head();
    let image = pattern.view(shape).permute([0, 3, 1, 2]);
    image.to_device(weight.device())
}

/// Returns the folder of the cache for a command that has no `--cache-dir`.
pub(crate) fn folder() -> PathBuf {
    cache_dirs::features(cache_dirs::named(cache_dirs::own_variable))
}

/// Returns the values that a record holds for each of `images`: the pooled features of the last layer. They do not
/// determine the outputs of a multilayer head, so those come before them.
pub(crate) fn record_values(network: &Network, images: &Tensor) -> Result<Tensor, kernels::Error> {
    match network.readout() {
        Readout::LastLayer => network.features(0, images, Statistics::Running),
        Readout::Multilayer => network.evaluate(0, images),
    }
}

/// Returns the key of a normalized image `[C, H, W]`.
pub(crate) fn input_key(image: &Tensor) -> u64 {
    hash(&image.permute([1, 2, 0]))
}

fn hash(tensor: &Tensor) -> u64 {
    let tensor = tensor
        .to_device(Device::Cpu)
        .to_kind(Kind::Float)
        .contiguous();
    let mut bytes = vec![0; tensor.numel() * size_of::<f32>()];
    tensor.copy_data_u8(&mut bytes, tensor.numel());
    ContentId::of(&bytes).checksum
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Access {
    Read,
    /// Features that had to be computed are added.
    Fill,
}

/// The cached features of one backbone. A result is bitwise the same with and without them.
#[derive(Debug)]
pub(crate) struct StoredFeatures {
    file: RecordFile,
    access: Access,
    hits: Cell<usize>,
}

impl StoredFeatures {
    /// Returns `None` if the file cannot be opened, if the features of `network` depend on the batch, or if its head
    /// reads further layers.
    pub(crate) fn open(folder: &Path, network: &Network, access: Access) -> Option<Self> {
        let may_have = access == Access::Fill || folder.is_dir();
        // Only the fused pass gives an image bitwise the same features in any batch.
        let is_exact = || no_grad(|| network.fuses(&fixed_input(network)));
        (may_have && network.readout() == Readout::LastLayer && is_exact()).then_some(())?;
        let backbone = Backbone::of(network).ok()?;
        let (path, width) = (backbone.path(folder), backbone.width);
        let file = match access {
            Access::Read => RecordFile::read(&path, width),
            Access::Fill => RecordFile::append(&path, width),
        };
        Some(Self {
            file: file.ok()?,
            access,
            hits: Cell::new(0),
        })
    }

    /// Returns the number of images whose features were read instead of computed.
    pub(crate) fn hits(&self) -> usize {
        self.hits.get()
    }

    /// Returns the pooled features of `network` for `images`, `[B, features]`. Only misses are computed.
    pub(crate) fn features(
        &self,
        network: &Network,
        images: &Tensor,
    ) -> Result<Tensor, kernels::Error> {
        let keys = Vec::from_iter(images.unbind(0).iter().map(input_key));
        let stored = |key: &u64| Some(Tensor::from_slice(&self.file.of_input(*key)?));
        let mut rows = Vec::from_iter(keys.iter().map(stored));
        let missing =
            Vec::from_iter((0..rows.len() as i64).filter(|at| rows[*at as usize].is_none()));
        self.hits.update(|hits| hits + rows.len() - missing.len());
        if !missing.is_empty() {
            let batch = images
                .permute([0, 2, 3, 1])
                .index_select(0, &Tensor::from_slice(&missing));
            let computed =
                no_grad(|| network.features(0, &batch.permute([0, 3, 1, 2]), Statistics::Running))?;
            for (at, row) in missing.into_iter().zip(computed.unbind(0)) {
                if self.access == Access::Fill
                    && let Ok(values) = Vec::<f32>::try_from(&row)
                {
                    // The cache only saves time, so a full disk is no error.
                    let _ = self.file.put_input(keys[at as usize], &values);
                }
                rows[at as usize] = Some(row);
            }
        }
        Ok(Tensor::stack(
            &Vec::from_iter(rows.into_iter().flatten()),
            0,
        ))
    }

    /// Returns those features as the output of the last stage, `[B, features, 1, 1]`.
    pub(crate) fn forward(
        &self,
        network: &Network,
        images: &Tensor,
    ) -> Result<Tensor, kernels::Error> {
        Ok(self.features(network, images)?.unsqueeze(2).unsqueeze(3))
    }
}

#[cfg(test)]
mod tests {
    use models::Model;

    use super::*;

    fn network(seed: u64) -> Network {
        Network::new(Model::TINY, 32, 2, Device::Cpu, seed)
    }

    fn images() -> Tensor {
        Tensor::randn([3, 32, 32, 3], FLOAT_CPU).permute([0, 3, 1, 2])
    }

    #[test]
    #[cfg_attr(not(target_arch = "x86_64"), ignore = "the fused pass needs AVX2")]
    fn a_hit_is_read_and_a_miss_is_computed_but_only_for_the_same_backbone() {
        let (own, folder, images) = (network(1), tempfile::tempdir().unwrap(), images());
        let backbone = Backbone::of(&own).unwrap();
        let file = RecordFile::append(&backbone.path(folder.path()), backbone.width).unwrap();
        let planted = vec![7.0; backbone.width];
        file.put_input(input_key(&images.get(1)), &planted).unwrap();

        let expected = own.forward_frozen(own.stage_count(), &images).unwrap();
        let _ = expected.get(1).fill_(7.0);
        let stored = StoredFeatures::open(folder.path(), &own, Access::Read).unwrap();
        assert!(stored.forward(&own, &images).unwrap().equal(&expected));
        assert!(StoredFeatures::open(folder.path(), &network(2), Access::Read).is_none());
    }

    #[test]
    #[cfg_attr(not(target_arch = "x86_64"), ignore = "the fused pass needs AVX2")]
    fn only_a_command_that_fills_the_cache_leaves_features_for_the_next() {
        let (own, folder, images) = (network(1), tempfile::tempdir().unwrap(), images());
        let expected = own.forward_frozen(own.stage_count(), &images).unwrap();
        let hits = [
            (Access::Fill, 1),
            (Access::Read, 3),
            (Access::Fill, 3),
            (Access::Read, 3),
        ]
        .map(|(access, count)| {
            let stored = StoredFeatures::open(folder.path(), &own, access).unwrap();
            let found = stored.forward(&own, &images.narrow(0, 0, count)).unwrap();
            assert!(found.equal(&expected.narrow(0, 0, count)));
            stored.hits()
        });
        assert_eq!(hits, [0, 1, 1, 3]);
    }
}
