//! Stochastic depth of the built-in models (Huang et al.: "Deep networks with stochastic depth", 2016), as timm's
//! `DropPath` computes it. Like the dropout of an exported model, a sample's mask is a hash of its key.

use kernels::Error;
use models::Architecture;
use tch::{Device, Kind, Tensor};

use super::exported::Draws;
use super::pass::Masks;

/// The residual branches that a sample may skip.
#[derive(Debug)]
pub(super) struct DropPath {
    branches: Vec<String>,
    /// The probability that a sample keeps each branch, float32 `[branches]`.
    keep: Tensor,
}

impl DropPath {
    /// Returns `None` if no branch is ever skipped.
    pub(super) fn new(architecture: &Architecture, rate: f64, device: Device) -> Option<Self> {
        let (branches, keep): (Vec<_>, Vec<_>) = architecture
            .branches()
            .filter(|branch| rate * branch.depth > 0.0)
            .map(|branch| (branch.name.clone(), (1.0 - rate * branch.depth) as f32))
            .unzip();
        (!branches.is_empty()).then(|| Self {
            branches,
            keep: Tensor::from_slice(&keep).to_device(device),
        })
    }

    /// Draws the masks of all branches at once, so that the number of kernels does not grow with the depth.
    pub(super) fn masks(&self, keys: &Tensor) -> Result<Masks<'_>, Error> {
        let shape = vec![keys.size()[0], self.branches.len() as i64];
        let draws = Draws::new(keys, [0, 0], 0).uniform(shape);
        let draws = draws.map_err(|error| Error::Failed {
            operation: "stochastic depth",
            message: error.to_string(),
        })?;
        let factors = draws.lt_tensor(&self.keep).to_kind(Kind::Float) / &self.keep;
        let by_branch = factors.unbind(1).into_iter();
        let masks = by_branch.map(|factors| factors.view([-1, 1, 1, 1]));
        Ok(self
            .branches
            .iter()
            .map(String::as_str)
            .zip(masks)
            .collect())
    }
}

#[cfg(test)]
mod tests {
    use models::{Layer, Model};
    use settings::training::Convolution;

    use super::*;
    use crate::model::random::Generator;
    use crate::model::{Network, Statistics, sample_keys};

    fn factors(epoch: u32, samples: &[u32], branch: &str) -> Tensor {
        let drop_path = DropPath::new(&Model::TINY.architecture(32), 0.7, Device::Cpu).unwrap();
        let keys = sample_keys(7, epoch, samples, Device::Cpu);
        drop_path.masks(&keys).unwrap()[branch].flatten(0, -1)
    }

    fn mean(values: Tensor) -> f64 {
        values.mean(Kind::Double).double_value(&[])
    }

    #[test]
    fn a_branch_is_skipped_at_its_rate_and_keeps_its_mean() {
        let samples = Vec::from_iter(0..20_000);
        for (branch, rate) in [("layer1.1", 0.1), ("layer3.0", 0.4), ("layer4.1", 0.7)] {
            let factors = factors(1, &samples, branch);
            assert!((mean(factors.eq(0)) - rate).abs() < 0.01, "{branch}");
            assert!((mean(factors) - 1.0).abs() < 0.03, "{branch}");
        }
    }

    /// Returns the tensors that are factors of the output of each branch, with the branch's name.
    fn output_scales(architecture: &Architecture) -> Vec<(String, &str)> {
        let of_norm = |norm| vec![format!("{norm}.weight"), format!("{norm}.bias")];
        let mut scales = Vec::new();
        for layer in architecture.stages.iter().flat_map(|stage| &stage.layers) {
            let (tensors, branch) = match layer {
                Layer::ResNetBlock(block) => (of_norm(&block.last.norm), &block.branch),
                Layer::Residual(body, branch) => match body.last().unwrap() {
                    Layer::ConvBn(last) => (of_norm(&last.norm), branch),
                    Layer::LayerScale(last) => (vec![format!("{}.gamma", last.name)], branch),
                    other => panic!("{other:?}"),
                },
                _ => continue,
            };
            scales.extend(
                tensors
                    .into_iter()
                    .map(|tensor| (tensor, branch.name.as_str())),
            );
        }
        scales
    }

    /// A sample's logits and gradients must be those of a network without stochastic depth whose weights include its mask.
    #[test]
    fn a_mask_scales_the_output_of_its_branch_in_every_family() {
        for name in [
            "tiny",
            "mobilenetv3_large_100",
            "convnext_tiny",
            "vit_small_patch14_dinov2",
        ] {
            let mut network = Network::new(Model::named(name).unwrap(), 42, 4, Device::Cpu, 1)
                .with_drop_path(0.6);
            let architecture = network.model().architecture(42);
            let (state, scales) = (network.state(), output_scales(&architecture));
            let keys = sample_keys(7, 1, &[3, 4], Device::Cpu);
            let drop_path = DropPath::new(&architecture, 0.6, Device::Cpu).unwrap();
            let masks = drop_path.masks(&keys).unwrap();
            let fill = |factor: &dyn Fn(&str) -> f64| {
                for (scale, branch) in &scales {
                    let (_, tensor) = state.iter().find(|(name, _)| name == scale).unwrap();
                    let _ = tensor.shallow_clone().fill_(0.3 * factor(branch));
                }
            };
            let images = Generator::new(2)
                .normal(&[2, 42, 42, 3], 1.0)
                .permute([0, 3, 1, 2]);
            let second = |network: &Network, keys| {
                let logits = network
                    .forward_from(0, &images, Statistics::Running, keys)
                    .unwrap()
                    .get(1);
                let first = &network.parameters()[0].tensor;
                let gradient =
                    Tensor::run_backward(&[logits.get(0)], &[first], false, false).remove(0);
                [logits, gradient]
            };
            fill(&|branch| {
                masks
                    .get(branch)
                    .map_or(1.0, |mask| mask.double_value(&[1, 0, 0, 0]))
            });
            let expected = second(&network, None);
            fill(&|_| 1.0);
            let error = |(one, other): (&Tensor, &Tensor)| {
                ((one - other).norm() / other.norm()).double_value(&[])
            };
            assert!(
                error((&second(&network, None)[0], &expected[0])) > 1e-2,
                "{name}"
            );
            for convolution in [Convolution::Direct, Convolution::Fused] {
                network = network.with_convolution(convolution);
                let errors = Vec::from_iter(
                    second(&network, Some(&keys))
                        .iter()
                        .zip(&expected)
                        .map(error),
                );
                assert!(
                    errors.iter().all(|error| *error < 1e-4),
                    "{name}, {convolution:?}: {errors:?}"
                );
            }
        }
    }

    #[test]
    fn a_mask_depends_on_sample_epoch_and_branch_and_not_on_the_batch() {
        let samples = Vec::from_iter(0..20_000);
        let all = factors(1, &samples, "layer3.1");
        let some = factors(1, &samples[50..90], "layer3.1");
        assert!(all.narrow(0, 50, 40).equal(&some));
        for (epoch, branch) in [(2, "layer3.1"), (1, "layer4.0")] {
            // This branch is skipped half of the time, so an independent mask agrees with it half of the time.
            let other = factors(epoch, &samples, branch);
            assert!((mean(all.eq(0).eq_tensor(&other.eq(0))) - 0.5).abs() < 0.02);
        }
    }
}
