//! Reduces the features of a multilayer head to at most as many coordinates as there are samples.
//!
//! Each channel is standardized, and each group of features gets the weight that explains the targets best. The
//! coordinates are those of kernel PCA with a linear kernel, so they keep the inner products of the weighted features.

use models::FeatureGroup;
use tch::kind::FLOAT_CPU;
use tch::{Kind, Tensor};
use worker_control::TrainError;

use super::Proceed;

/// The share of a group's median variance that is added to that of each channel. It keeps the noise in a nearly constant
/// channel from being amplified.
const VARIANCE_FLOOR: f64 = 0.1;
/// The fixed-point steps that choose the weights of the groups.
const STEPS: usize = 12;
/// The variance of the noise at the start of those steps, relative to that of the targets.
const INITIAL_NOISE: f64 = 0.3;
/// The least share of the noise in the variance.
const MIN_NOISE: f64 = 1e-3;
/// A smaller eigenvalue of the kernel matrix is rounding error, such as that of a duplicate.
const MIN_EIGENVALUE: f64 = 1e-4;
/// Keeps divisions finite if features or targets are constant.
const EPSILON: f64 = 1e-12;

pub(super) struct Basis {
    /// The mean of each feature, and the factor that standardizes and weights it.
    mean: Tensor,
    scale: Tensor,
    /// The centred and scaled features of the samples that span the basis, `[m, features]`.
    samples: Tensor,
    /// Maps the inner products with those samples to coordinates, `[m, coordinates]`.
    projection: Tensor,
}

impl Basis {
    /// Returns the basis of these samples, and their coordinates. It overwrites the `features`.
    pub(super) fn new(
        mut features: Tensor,
        groups: &[FeatureGroup],
        targets: &Tensor,
        proceed: Proceed<'_>,
    ) -> Result<(Self, Tensor), TrainError> {
        let count = features.size()[0];
        let mean = features.mean_dim(0, false, Kind::Float);
        features -= &mean;
        let widths = Vec::from_iter(groups.iter().map(|group| group.width() as i64));
        let kernels = Tensor::empty([groups.len() as i64, count, count], FLOAT_CPU);
        let mut scales = Vec::new();
        for ((group, mut part), mut kernel) in (groups.iter())
            .zip(features.split_with_sizes(&widths, 1))
            .zip(kernels.unbind(0))
        {
            proceed()?;
            let scale = standardization(*group, &part);
            part *= &scale;
            kernel.copy_(&part.matmul(&part.tr()));
            scales.push(scale);
        }
        let kernels = kernels.flatten(1, 2);
        let weights = group_weights(&kernels, targets, proceed)?;
        let of_features =
            weights
                .sqrt()
                .repeat_interleave_self_tensor(&Tensor::from_slice(&widths), 0, None);
        features *= &of_features;
        let kernel = weights.matmul(&kernels).view([count, count]);
        let (values, vectors) = kernel.to_kind(Kind::Double).linalg_eigh("L");
        let kept = values.gt(MIN_EIGENVALUE).nonzero().view([-1]);
        let lengths = values.index_select(0, &kept).sqrt();
        let vectors = vectors.index_select(1, &kept);
        let basis = Self {
            mean,
            scale: Tensor::cat(&scales, 0) * of_features,
            samples: features,
            projection: (&vectors / &lengths).to_kind(Kind::Float),
        };
        Ok((basis, (vectors * lengths).to_kind(Kind::Float)))
    }

    /// Returns the inner products of samples that have these `features` with the samples that span the basis.
    pub(super) fn inner_products(&self, features: &Tensor) -> Tensor {
        ((features - &self.mean) * &self.scale).matmul(&self.samples.tr())
    }

    pub(super) fn coordinates(&self, inner_products: &Tensor) -> Tensor {
        inner_products.matmul(&self.projection)
    }

    /// Returns the weight and the bias of the layer on the features that equals a layer on the coordinates, whose
    /// `weights` are `[coordinates, outputs]`.
    pub(super) fn linear_layer(&self, weights: &Tensor, bias: &Tensor) -> [Tensor; 2] {
        let of_samples = self.projection.matmul(weights).tr();
        let weight = of_samples.matmul(&self.samples) * &self.scale;
        let offset = (&weight * &self.mean).sum_dim_intlist(1, false, Kind::Double);
        [weight, (bias - offset).to_kind(Kind::Float)]
    }
}

/// Returns the factors that give the channels of a group of `centred` features about the same variance, and the group a
/// mean squared length of 1.
fn standardization(group: FeatureGroup, centred: &Tensor) -> Tensor {
    let (rows, channels) = (group.rows as i64, group.channels as i64);
    let squares = centred.square().mean_dim(0, false, Kind::Float);
    let variances = squares
        .view([rows, channels])
        .sum_dim_intlist(0, false, Kind::Double);
    let median = variances.quantile_scalar(0.5, None, false, "linear");
    let factors = (&variances + median * VARIANCE_FLOOR + EPSILON).reciprocal();
    let length = factors.dot(&variances).clamp_min(EPSILON);
    let scale = (factors / length).sqrt() * variances.gt(0.0);
    scale.to_kind(Kind::Float).repeat([rows])
}

/// Returns a weight for each of the flattened `kernels`, with a sum of 1. MacKay's fixed-point steps raise the marginal
/// likelihood of the `targets` under a Gaussian process whose covariance is the weighted sum, plus noise.
fn group_weights(
    kernels: &Tensor,
    targets: &Tensor,
    proceed: Proceed<'_>,
) -> Result<Tensor, TrainError> {
    let (count, outputs) = (targets.size()[0], targets.size()[1] as f64);
    // An unknown target counts as the mean.
    let centred = (targets - targets.nanmean(0, true, Kind::Float)).nan_to_num(0.0, None, None);
    let variance = centred.square().mean(Kind::Float).double_value(&[]);
    let groups = kernels.size()[0];
    let mut weights = Tensor::full([groups], 1.0 / groups as f64, FLOAT_CPU);
    // The steps do not depend on the scale, so the targets get a variance of 1.
    let centred = centred.to_kind(Kind::Double) / variance.max(EPSILON).sqrt();
    let mut noise = INITIAL_NOISE;
    for _ in 0..STEPS {
        proceed()?;
        // The constant stands for a bias.
        let covariance = weights.matmul(kernels).view([count, count]);
        let covariance = covariance.to_kind(Kind::Double) + 1.0;
        let mut diagonal = covariance.diagonal(0, 0, 1);
        diagonal += noise;
        let inverse = covariance.linalg_cholesky(false).cholesky_inverse(false);
        let dual = inverse.matmul(&centred);
        let fit = dual.matmul(&dual.tr()) / outputs;
        let [gains, costs] = [&fit, &inverse].map(|matrix| {
            let products = kernels.matmul(&matrix.to_kind(Kind::Float).flatten(0, 1));
            products.clamp_min(EPSILON)
        });
        weights = (weights * gains / costs).clamp_min(EPSILON);
        noise *= (fit.trace() / inverse.trace()).double_value(&[]);
        let total = weights.sum(Kind::Double).double_value(&[]) + noise;
        noise = noise.max(MIN_NOISE * total.max(MIN_NOISE));
    }
    Ok(&weights / weights.sum(Kind::Float))
}
