//! BatchNorm fused with the operations that follow it in a ResNet, for the CPU. There, libtorch's separate
//! operations take as long as the convolutions between them, because each makes a full pass over the
//! activations.

mod gpu;
mod statistics;

use tch::Tensor;

use crate::compute::activation::Activation;
use crate::compute::map::Shape;
use crate::compute::pool;
use crate::error::{Error, require};
use crate::node::{self, Backward, Gradients};
use crate::ranks::Ranks;
use crate::simd::dispatch;
use crate::tensors::{self, Dense, Fresh, values_or_empty};
use statistics::Groups;

/// The mean and variance that BatchNorm normalises with.
#[derive(Clone, Copy, Debug)]
pub enum Statistics<'a> {
    /// The batch's statistics, as in training mode. The running statistics are updated.
    Batch,
    /// The statistics of each ghost group. The running statistics become the mean over these groups and earlier ones.
    Ghost {
        /// The images in each group.
        sizes: &'a [usize],
        /// The number of groups whose mean the running statistics already are.
        before: usize,
    },
    /// The statistics of all ranks' batches, as in `SyncBatchNorm`. The running statistics are updated.
    AllRanks(&'a Ranks),
    /// The running statistics, as in evaluation mode. They are not updated.
    Running,
}

/// A BatchNorm layer, like `torch.nn.BatchNorm2d`. Its tensors are float32 `[C]` on the input's device.
///
/// The fused methods take non-empty float32 or bfloat16 activations `[N, C, H, W]` on the CPU. Batch
/// statistics need more than one value per channel. They compute in float32 and
/// return channels-last tensors of the input's dtype. They are differentiable once with respect to input,
/// residual, weight and bias. Results do not depend on the number of threads.
#[derive(Clone, Copy, Debug)]
pub struct BatchNorm<'a> {
    /// The learnable scale, gamma.
    pub weight: &'a Tensor,
    /// The learnable shift, beta.
    pub bias: &'a Tensor,
    /// The running mean.
    pub running_mean: &'a Tensor,
    /// The running, unbiased variance.
    pub running_var: &'a Tensor,
    /// The weight of each batch in the running statistics, from 0 to 1, as in PyTorch.
    pub momentum: f64,
    /// The constant added to the variance for numerical stability.
    pub epsilon: f64,
}

impl BatchNorm<'_> {
    /// Returns `activation(batch_norm(input) + residual)`. The residual must have the input's shape and dtype. SiLU
    /// and Hardswish take none.
    ///
    /// # Errors
    /// [`Error::Refused`] for GELU and the sigmoids, or if a tensor does not meet the requirements of [`BatchNorm`].
    pub fn forward(
        &self,
        input: &Tensor,
        residual: Option<&Tensor>,
        statistics: Statistics<'_>,
        activation: Activation,
    ) -> Result<Tensor, Error> {
        let x = input_of(input)?;
        require!(
            activation.takes_residual() || activation.has_backward() && residual.is_none(),
            "the activation must be ReLU, or without a residual also SiLU or Hardswish"
        );
        let added = residual
            .map(|residual| Dense::like("residual", residual, x.shape, x.kind))
            .transpose()?;
        let (added, mut y) = (added.as_ref(), Fresh::like(&x));
        let groups = Groups::measure(self, &x, statistics, &mut |images, affine| {
            let own = x.shape.values_of(images);
            dispatch!(portable, x.kind, |isa, E| {
                let added = values_or_empty::<E>(added)
                    .get(own.clone())
                    .unwrap_or_default();
                affine.forward(
                    isa,
                    &x.values()[own.clone()],
                    added,
                    activation,
                    &mut y.values_mut()[own],
                );
            });
        })?;
        let y = y.into_tensor();
        // With a residual, the sign of y cannot be computed from x. Saving y is free, because the next convolution keeps it
        // as its input.
        let count = 1 + usize::from(residual.is_some() && activation == Activation::Relu);
        let backward = Box::new(move |pass: &Backward<'_>| backward(&groups, activation, pass));
        node::attach(
            &y,
            &[input, self.weight, self.bias],
            residual,
            &[x.tensor(), &y][..count],
            backward,
        )
    }

    /// Applies BatchNorm, ReLU and a 3×3 max pooling with stride 2 and padding 1. If a window has several
    /// maxima, the first receives the gradient.
    ///
    /// # Errors
    /// [`Error::Refused`] if a tensor does not meet the requirements of [`BatchNorm`].
    pub fn forward_relu_max_pool(
        &self,
        input: &Tensor,
        statistics: Statistics<'_>,
    ) -> Result<Tensor, Error> {
        let (x, inputs) = (input_of(input)?, [input, self.weight, self.bias]);
        let shape = pool::WINDOW.output(x.shape, x.shape.channels);
        let is_recorded =
            node::is_grad_enabled() && inputs.iter().any(|input| input.requires_grad());
        let saved = Shape {
            batch: if is_recorded { shape.batch } else { 0 },
            ..shape
        };
        let mut outputs = [shape, saved, saved].map(|shape| Fresh::new(shape, x.kind));
        let groups = Groups::measure(self, &x, statistics, &mut |images, affine| {
            dispatch!(portable, x.kind, |isa, E| {
                let outputs = outputs.each_mut().map(|output| {
                    output
                        .values_mut::<E>()
                        .get_mut(shape.values_of(images))
                        .unwrap_or_default()
                });
                pool::forward(isa, x.images(images), affine, outputs);
            });
        })?;
        let [y, places, chosen] = outputs.map(Fresh::into_tensor);
        let backward = Box::new(move |pass: &Backward<'_>| pooled_backward(&groups, pass));
        node::attach(&y, &inputs, None, &[x.tensor(), &places, &chosen], backward)
    }
}

fn input_of(input: &Tensor) -> Result<Dense, Error> {
    require!(
        input.numel() > 0,
        "it needs a non-empty [N, C, H, W], got {}",
        tensors::describe(input)
    );
    Dense::of(input)
}

fn backward(groups: &Groups, activation: Activation, pass: &Backward<'_>) -> Gradients {
    let (x, grad) = (Dense::of(&pass.saved[0])?, Dense::of(pass.grad)?);
    let y = pass.saved.get(1).map(|y| Dense::of(y)).transpose()?;
    // The gradient after the ReLU is also that of the residual.
    let (mut x_grad, mut masked) = (Fresh::like(&x), y.as_ref().map(Fresh::like));
    let parameters = groups.backward(&mut |group| {
        let own = x.shape.values_of(&group.images);
        dispatch!(portable, x.kind, |isa, E| {
            let [x, y, grad] = [Some(&x), y.as_ref(), Some(&grad)].map(|all| {
                values_or_empty::<E>(all)
                    .get(own.clone())
                    .unwrap_or_default()
            });
            let x_grad = &mut x_grad.values_mut::<E>()[own.clone()];
            let sums_into = |passed: &mut [E]| {
                group
                    .affine()
                    .gradient_sums(isa, [x, y, grad], activation, passed)
            };
            let (sums, grad, activation) = match &mut masked {
                Some(masked) => {
                    let masked = &mut masked.values_mut()[own];
                    (sums_into(masked), &*masked, Activation::Identity)
                }
                None if activation.takes_residual() => (sums_into(&mut []), grad, activation),
                // SiLU and Hardswish take longer to compute again than to store.
                None => (sums_into(x_grad), &[][..], Activation::Identity),
            };
            group.gradient(&groups.coefficients(group, &sums)?).write(
                isa,
                [x, grad],
                activation,
                x_grad,
            );
            Ok(sums)
        })
    })?;
    let residual = masked.map_or(grad, Fresh::into_dense).into_tensor();
    Ok([x_grad.into_tensor()]
        .into_iter()
        .chain(parameters)
        .chain([residual])
        .map(Some)
        .collect())
}

/// Only the chosen values have a part in the sums.
fn pooled_backward(groups: &Groups, pass: &Backward<'_>) -> Gradients {
    let (x, grad) = (Dense::of(&pass.saved[0])?, Dense::of(pass.grad)?);
    let (places, chosen) = (Dense::of(&pass.saved[1])?, Dense::of(&pass.saved[2])?);
    let mut x_grad = Fresh::like(&x);
    let parameters = groups.backward(&mut |group| {
        dispatch!(portable, x.kind, |isa, E| {
            let [grad, places, chosen] =
                [&grad, &places, &chosen].map(|all| all.images::<E>(&group.images).values);
            let sums =
                group
                    .affine()
                    .gradient_sums(isa, [chosen, &[], grad], Activation::Relu, &mut []);
            let coefficients = groups.coefficients(group, &sums)?;
            let x_grad = &mut x_grad.values_mut()[x.shape.values_of(&group.images)];
            pool::backward(
                isa,
                x.images(&group.images),
                group.gradient(&coefficients),
                [grad, places],
                x_grad,
            );
            Ok(sums)
        })
    })?;
    Ok([x_grad.into_tensor()]
        .into_iter()
        .chain(parameters)
        .map(Some)
        .collect())
}
