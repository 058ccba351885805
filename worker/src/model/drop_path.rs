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
