//! `SyncBatchNorm` on a GPU. It calls libtorch's kernels in the order of `torch/nn/modules/_functions.py`, but all-reduces
//! sums instead of gathering statistics, so that a rank without samples can add zeros.

use tch::{Kind, Tensor};

use super::BatchNorm;
use crate::error::{Error, require};
use crate::node::{self, Backward, Gradients};
use crate::ranks::Ranks;
use crate::tensors::describe;

impl BatchNorm<'_> {
    /// Applies `SyncBatchNorm` on a GPU, with the statistics of all ranks' batches. The result is `[N, C, H,
    /// W]` in the input's dtype and memory format.
    ///
    /// # Errors
    /// [`Error::Refused`] if the input has the wrong shape, and [`Error::Failed`] if the all-reduce fails.
    pub fn forward_sync(&self, input: &Tensor, ranks: &Ranks) -> Result<Tensor, Error> {
        require!(
            input.dim() == 4 && input.numel() > 0,
            "it needs a non-empty [N, C, H, W], got {}",
            describe(input)
        );
        let unrecorded = tch::no_grad_guard();
        let x = dense(input);
        let mut sums = self.own_sums(&x, ranks.counts);
        ranks.sum(&mut sums)?;
        let [totals, squares, count] = parts(&sums);
        let mean = totals / &count;
        let variance = (squares / &count - &mean * &mean).clamp_min(0.0);
        let unbiased = &variance * (&count / (&count - 1.0));
        let (mean, inverse) = (
            mean.to_kind(Kind::Float),
            (variance + self.epsilon).rsqrt().to_kind(Kind::Float),
        );
        let _ = self
            .running_mean
            .shallow_clone()
            .lerp_(&mean, self.momentum);
        let _ =
            (self.running_var.shallow_clone()).lerp_(&unbiased.to_kind(Kind::Float), self.momentum);
        let y = x.batch_norm_elemt(
            Some(self.weight),
            Some(self.bias),
            &mean,
            &inverse,
            self.epsilon,
        );
        let saved = [&x, self.weight, &mean, &inverse, &count.to_kind(Kind::Int)];
        drop(unrecorded);
        let ranks = ranks.clone();
        node::attach(
            &y,
            &[input, self.weight, self.bias],
            None,
            &saved,
            Box::new(move |pass| backward(&ranks, pass)),
        )
    }

    /// Returns each channel's sum, each channel's sum of squares and the count, as float64 `[2 C + 1]`.
    fn own_sums(&self, x: &Tensor, counts: bool) -> Tensor {
        let channels = x.size()[1];
        let (mean, inverse) = x.batch_norm_stats(self.epsilon);
        let sums = Tensor::zeros(2 * channels + 1, (Kind::Double, x.device()));
        if counts {
            let ([mut totals, mut squares, mut count], values) =
                (parts(&sums), (x.numel() as i64 / channels) as f64);
            let mean = mean.to_kind(Kind::Double);
            let variance = inverse.to_kind(Kind::Double).pow_tensor_scalar(-2) - self.epsilon;
            totals.copy_(&(&mean * values));
            squares.copy_(&((variance + &mean * &mean) * values));
            let _ = count.fill_(values);
        }
        sums
    }
}

/// Splits the result of [`BatchNorm::own_sums`].
fn parts(sums: &Tensor) -> [Tensor; 3] {
    let channels = sums.size()[0] / 2;
    [(0, channels), (channels, channels), (2 * channels, 1)]
        .map(|(start, length)| sums.narrow(0, start, length))
}

/// Returns `x` in the contiguous or the channels_last format, whichever is nearer to its strides.
fn dense(x: &Tensor) -> Tensor {
    match x.stride()[1] {
        1 => x.permute([0, 2, 3, 1]).contiguous().permute([0, 3, 1, 2]),
        _ => x.contiguous(),
    }
}

fn backward(ranks: &Ranks, pass: &Backward<'_>) -> Gradients {
    let [x, weight, mean, inverse, count] = [0, 1, 2, 3, 4].map(|index| &*pass.saved[index]);
    let (grad, channels) = (dense(pass.grad), x.size()[1]);
    let (sum, product, weight_grad, bias_grad) =
        x.batch_norm_backward_reduce(&grad, mean, inverse, Some(weight), true, true, true);
    let mut sums = Tensor::cat(&[sum, product], 0).to_kind(Kind::Double);
    ranks.sum(&mut sums)?;
    // The statistics do not depend on the values of a rank that is excluded from them.
    let sums = match ranks.counts {
        true => sums.to_kind(Kind::Float),
        false => Tensor::zeros(2 * channels, (Kind::Float, x.device())),
    };
    let [sum, product] = [0, channels].map(|start| sums.narrow(0, start, channels));
    let x_grad =
        x.batch_norm_backward_elemt(&grad, mean, inverse, Some(weight), &sum, &product, count);
    Ok([x_grad, weight_grad, bias_grad].map(Some).into())
}
