//! The statistics of a BatchNorm layer, and the part of its gradients that has one value for each channel.

use std::ops::Range;

use tch::Tensor;

use super::{BatchNorm, Statistics};
use crate::compute::batch_norm::{Affine, InputGradient, Moments};
use crate::error::{Error, require};
use crate::ranks::Ranks;
use crate::simd::dispatch;
use crate::tensors::{Dense, floats};

/// Images that are normalized together.
pub(super) struct Group {
    pub(super) images: Range<usize>,
    /// The number of values per channel behind the statistics, over all ranks. It is `None` if they do not depend on this
    /// rank's input.
    count: Option<f64>,
    mean: Vec<f32>,
    inverse_deviation: Vec<f32>,
    scale: Vec<f32>,
    shift: Vec<f32>,
}

/// What the backward pass needs of the forward pass, apart from tensors.
pub(super) struct Groups {
    groups: Vec<Group>,
    ranks: Option<Ranks>,
}

/// The `curve` and the `offset` of an [`InputGradient`].
pub(super) type Coefficients = [Vec<f32>; 2];

impl Groups {
    /// Computes the statistics of each group, passes them to `normalize` while the group is in the cache, and updates the
    /// running statistics.
    pub(super) fn measure(
        layer: &BatchNorm<'_>,
        x: &Dense,
        statistics: Statistics<'_>,
        normalize: &mut dyn FnMut(&Range<usize>, Affine<'_>),
    ) -> Result<Self, Error> {
        let (channels, whole) = (x.shape.channels, [x.shape.batch]);
        let of = |name, tensor| floats(name, tensor, &[channels]);
        let parameters = [of("weight", layer.weight)?, of("bias", layer.bias)?];
        let mut running = [
            of("running mean", layer.running_mean)?,
            of("running variance", layer.running_var)?,
        ]
        .map(<[f32]>::to_vec);
        let (sizes, ranks) = match statistics {
            Statistics::Ghost { sizes, .. } => (sizes, None),
            Statistics::AllRanks(ranks) => (&whole[..], Some(ranks.clone())),
            Statistics::Batch | Statistics::Running => (&whole[..], None),
        };
        require!(
            sizes.iter().sum::<usize>() == x.shape.batch,
            "groups of {sizes:?} do not fit {:?}",
            x.shape
        );
        let mut groups = Vec::<Group>::new();
        for size in sizes {
            let start = groups.last().map_or(0, |group| group.images.end);
            let images = start..start + size;
            let momentum = match statistics {
                Statistics::Running => None,
                Statistics::Ghost { before, .. } => Some(1.0 / (before + groups.len() + 1) as f64),
                Statistics::Batch | Statistics::AllRanks(_) => Some(layer.momentum),
            };
            let (count, moments) = match momentum {
                None => (None, running.clone()),
                Some(momentum) => {
                    let own = dispatch!(portable, x.kind, |isa, E| Moments::of(
                        isa,
                        x.images::<E>(&images).values,
                        channels
                    ));
                    let moments = ranks.iter().try_fold(own, sum_over)?;
                    require!(
                        moments.count > 1.0,
                        "it needs more than one value per channel for batch statistics"
                    );
                    let count = ranks
                        .as_ref()
                        .is_none_or(|ranks| ranks.counts)
                        .then_some(moments.count);
                    (count, update(&mut running, &moments, momentum))
                }
            };
            let group = Group::new(images, count, moments, parameters, layer.epsilon);
            normalize(&group.images, group.affine());
            groups.push(group);
        }
        if !matches!(statistics, Statistics::Running) {
            for (tensor, values) in [layer.running_mean, layer.running_var]
                .into_iter()
                .zip(running)
            {
                // As in libtorch, this does not count as a change for autograd.
                tensor.data().copy_(&Tensor::from_slice(&values));
            }
        }
        Ok(Self { groups, ranks })
    }

    /// Returns the gradients of the weight and the bias. `sums_of` returns a group's [`Affine::gradient_sums`]. With
    /// `SyncBatchNorm`, the gradients are this rank's part.
    pub(super) fn backward(
        &self,
        sums_of: &mut dyn FnMut(&Group) -> Result<Vec<f64>, Error>,
    ) -> Result<[Tensor; 2], Error> {
        let channels = self.groups[0].mean.len();
        let (mut weight, mut bias) = (vec![0.0; channels], vec![0.0; channels]);
        for group in &self.groups {
            let sums = sums_of(group)?;
            for channel in 0..channels {
                weight[channel] +=
                    (sums[channels + channel] * f64::from(group.inverse_deviation[channel])) as f32;
                bias[channel] += sums[channel] as f32;
            }
        }
        Ok([weight, bias].map(|values| Tensor::from_slice(&values)))
    }

    /// Returns the coefficients for a group with these [`Affine::gradient_sums`].
    pub(super) fn coefficients(&self, group: &Group, sums: &[f64]) -> Result<Coefficients, Error> {
        let mut sums = sums.to_vec();
        if let Some(ranks) = &self.ranks {
            ranks.sum_slice(&mut sums)?;
        }
        let channels = group.mean.len();
        let of_channel = |channel: usize| {
            let scale = group
                .count
                .map_or(0.0, |count| -f64::from(group.scale[channel]) / count);
            let inverse = f64::from(group.inverse_deviation[channel]);
            (
                (scale * inverse * inverse * sums[channels + channel]) as f32,
                (scale * sums[channel]) as f32,
            )
        };
        Ok(<(Vec<_>, Vec<_>)>::from_iter((0..channels).map(of_channel)).into())
    }
}

impl Group {
    fn new(
        images: Range<usize>,
        count: Option<f64>,
        [mean, variance]: [Vec<f32>; 2],
        [weight, bias]: [&[f32]; 2],
        epsilon: f64,
    ) -> Self {
        let inverse_deviation = Vec::from_iter(
            variance
                .iter()
                .map(|variance| (f64::from(*variance) + epsilon).sqrt().recip() as f32),
        );
        let scale = Vec::from_iter(
            inverse_deviation
                .iter()
                .zip(weight)
                .map(|(inverse, weight)| inverse * weight),
        );
        let shift = (0..mean.len())
            .map(|channel| bias[channel] - mean[channel] * scale[channel])
            .collect();
        Self {
            images,
            count,
            mean,
            inverse_deviation,
            scale,
            shift,
        }
    }

    pub(super) fn affine(&self) -> Affine<'_> {
        Affine {
            mean: &self.mean,
            scale: &self.scale,
            shift: &self.shift,
        }
    }

    pub(super) fn gradient<'a>(&'a self, [curve, offset]: &'a Coefficients) -> InputGradient<'a> {
        InputGradient {
            affine: self.affine(),
            curve,
            offset,
        }
    }
}

/// Combines the moments of all ranks. In float64, a plain sum of squares is as accurate as a sum of squared deviations.
fn sum_over(own: Moments, ranks: &Ranks) -> Result<Moments, Error> {
    let squares = (own.totals.iter().zip(&own.spreads))
        .map(|(total, spread)| spread + total * total / own.count);
    let mut sums = Vec::from_iter(own.totals.iter().copied().chain(squares).chain([own.count]));
    if !ranks.counts {
        sums.fill(0.0);
    }
    ranks.sum_slice(&mut sums)?;
    let (count, (totals, squares)) = (sums[sums.len() - 1], sums.split_at(own.totals.len()));
    let spread = |(total, square): (&f64, &f64)| (square - total * total / count).max(0.0);
    Ok(Moments {
        count,
        totals: totals.to_vec(),
        spreads: totals.iter().zip(squares).map(spread).collect(),
    })
}

/// Updates the running mean and variance, and returns those of the batch. As in PyTorch, only the running variance is unbiased.
fn update(
    [running_mean, running_variance]: &mut [Vec<f32>; 2],
    moments: &Moments,
    momentum: f64,
) -> [Vec<f32>; 2] {
    let average =
        |sums: &[f64]| Vec::from_iter(sums.iter().map(|sum| (sum / moments.count) as f32));
    let (mean, variance) = (average(&moments.totals), average(&moments.spreads));
    for (running, mean) in running_mean.iter_mut().zip(&mean) {
        *running += (momentum * f64::from(mean - *running)) as f32;
    }
    for (running, spread) in running_variance.iter_mut().zip(&moments.spreads) {
        *running += (momentum * (spread / (moments.count - 1.0) - f64::from(*running))) as f32;
    }
    [mean, variance]
}
