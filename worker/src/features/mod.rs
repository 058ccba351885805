//! The feature cache on disk, which outlasts a run. `worker review` fills it, so that the next review, and a linear
//! probe that trains with its decisions, need no forward pass of the backbone.
//!
//! Each backbone has one file, which is named by the hash of its features for a fixed input. Other weights, kernels,
//! processors or image sizes therefore get another file. A record is found by the hash of its input tensor, so a hit
//! never depends on how the image was decoded. A review also finds it by the hash of its file, to skip the decoding.

mod records;

use std::path::{Path, PathBuf};

use common::cache_dirs::FEATURES;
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
    /// Whether an image has bitwise the same features in any batch.
    is_exact: bool,
}

impl Backbone {
    pub(crate) fn of(network: &Network) -> Result<Self, kernels::Error> {
        let shape = network.input_shape().channels_last(1);
        let pattern =
            Tensor::arange(shape.iter().product::<i64>(), FLOAT_CPU).remainder(251) / 64.0 - 2.0;
        let [weight, _] = network.head();
        let input = pattern
            .view(shape)
            .permute([0, 3, 1, 2])
            .to_device(weight.device());
        no_grad(|| {
            let features = record_values(network, &input)?;
            Ok(Self {
                hash: hash(&features),
                width: features.numel(),
                is_exact: network.fuses(&input),
            })
        })
    }

    pub(crate) fn path(self, cache_dir: &Path) -> PathBuf {
        cache_dir
            .join(FEATURES)
            .join(format!("{:016x}.{FEATURES}", self.hash))
    }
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

/// Read access to the cached features of one backbone. A result is bitwise the same with and without it.
#[derive(Debug)]
pub(crate) struct StoredFeatures(RecordFile);

impl StoredFeatures {
    /// Returns `None` if nothing is cached for `network`, if its features depend on the batch, or if its head
    /// reads further layers.
    pub(crate) fn open(cache_dir: &Path, network: &Network) -> Option<Self> {
        (network.readout() == Readout::LastLayer && cache_dir.join(FEATURES).is_dir())
            .then_some(())?;
        let backbone = Backbone::of(network)
            .ok()
            .filter(|backbone| backbone.is_exact)?;
        RecordFile::read(&backbone.path(cache_dir), backbone.width)
            .ok()
            .map(Self)
    }

    /// Returns the output of all stages of `network` for `images`, `[B, features, 1, 1]`. Only misses are computed.
    pub(crate) fn forward(
        &self,
        network: &Network,
        images: &Tensor,
    ) -> Result<Tensor, kernels::Error> {
        let stored = |image| {
            Some(Tensor::from_slice(
                &self.0.of_input(input_key(&image))?.features,
            ))
        };
        let mut rows = Vec::from_iter(images.unbind(0).into_iter().map(stored));
        let missing =
            Vec::from_iter((0..rows.len() as i64).filter(|at| rows[*at as usize].is_none()));
        tracing::debug!(
            images = rows.len(),
            misses = missing.len(),
            "read features from disk"
        );
        if !missing.is_empty() {
            let batch = images
                .permute([0, 2, 3, 1])
                .index_select(0, &Tensor::from_slice(&missing));
            let computed =
                no_grad(|| network.features(0, &batch.permute([0, 3, 1, 2]), Statistics::Running))?;
            for (at, row) in missing.into_iter().zip(computed.unbind(0)) {
                rows[at as usize] = Some(row);
            }
        }
        let features = Tensor::stack(&Vec::from_iter(rows.into_iter().flatten()), 0);
        Ok(features.unsqueeze(2).unsqueeze(3))
    }
}

#[cfg(test)]
mod tests {
    use models::Model;
    use protocol::signature::Signature;

    use super::*;

    #[test]
    #[cfg_attr(not(target_arch = "x86_64"), ignore = "the fused pass needs AVX2")]
    fn a_hit_is_read_and_a_miss_is_computed_but_only_for_the_same_backbone() {
        let network = |seed| Network::new(Model::TINY, 32, 2, Device::Cpu, seed);
        let (own, folder) = (network(1), tempfile::tempdir().unwrap());
        let images = Tensor::randn([3, 32, 32, 3], FLOAT_CPU).permute([0, 3, 1, 2]);
        let backbone = Backbone::of(&own).unwrap();
        let planted = Record {
            signature: Signature::from_bytes(&[0; Signature::BYTES]).unwrap(),
            features: vec![7.0; backbone.width],
        };
        let mut file = RecordFile::append(&backbone.path(folder.path()), backbone.width).unwrap();
        file.put(0, input_key(&images.get(1)), &planted).unwrap();

        let expected = own.forward_frozen(own.stage_count(), &images).unwrap();
        let _ = expected.get(1).fill_(7.0);
        let stored = StoredFeatures::open(folder.path(), &own).unwrap();
        assert!(stored.forward(&own, &images).unwrap().equal(&expected));
        assert!(StoredFeatures::open(folder.path(), &network(2)).is_none());
    }
}
