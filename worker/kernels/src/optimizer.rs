//! libtorch's fused optimizer steps, which tch does not wrap, and in-place operations on gradients. The
//! caller owns all optimizer state.

use tch::Tensor;

use crate::error::{Context, Error};
use crate::ffi;

/// The hyperparameters of one step of Adam (Kingma and Ba, arXiv 1412.6980).
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct AdamOptions {
    /// The decay rate of the first moment estimate.
    pub beta1: f64,
    /// The decay rate of the second moment estimate.
    pub beta2: f64,
    /// The constant added to the denominator for numerical stability.
    pub epsilon: f64,
    /// The weight decay coefficient.
    pub weight_decay: f64,
    /// Whether weight decay is decoupled, as in `torch.optim.AdamW` (Loshchilov and Hutter, arXiv
    /// 1711.05101). Otherwise it is an L2 penalty added to the gradients, as in `torch.optim.Adam`.
    pub decoupled: bool,
}

/// The hyperparameters of one step of `torch.optim.SGD`, without dampening.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct SgdOptions {
    /// The momentum factor.
    pub momentum: f64,
    /// The weight decay coefficient, an L2 penalty added to the gradients.
    pub weight_decay: f64,
    /// Whether to use Nesterov momentum.
    pub nesterov: bool,
}

impl Default for AdamOptions {
    /// Returns PyTorch's defaults: betas 0.9 and 0.999, epsilon 1e-8, and no weight decay.
    fn default() -> Self {
        Self {
            beta1: 0.9,
            beta2: 0.999,
            epsilon: 1e-8,
            weight_decay: 0.0,
            decoupled: false,
        }
    }
}

fn check_lengths(
    operation: &'static str,
    parameters: &[Tensor],
    lists: &[(&'static str, &[Tensor])],
) -> Result<(), Error> {
    let expected = parameters.len();
    match lists.iter().find(|(_, list)| list.len() != expected) {
        None => Ok(()),
        Some((name, list)) => Err(Error::LengthMismatch {
            operation,
            name,
            expected,
            found: list.len(),
        }),
    }
}

/// Runs one fused Adam step, which updates `parameters` from their `.grad`s and the optimizer state in place.
/// The moments `exp_avgs` and `exp_avg_sqs` start at zero and have the parameters' shapes and strides. Each
/// of `steps` is one float32 element that starts at 0. All tensors must be on one device. A parameter without
/// a gradient is skipped, along with its state.
///
/// The learning rate is a scalar tensor on that device, so that each replay of a CUDA graph reads its current
/// value. It is float64 on a CPU and float32 on a GPU.
///
/// # Errors
/// [`Error::LengthMismatch`]; [`Error::Failed`] if a parameter, its gradient and its moments differ in memory
/// layout, which the fused kernels cannot handle.
pub fn adam_step(
    parameters: &[Tensor],
    exp_avgs: &[Tensor],
    exp_avg_sqs: &[Tensor],
    steps: &[Tensor],
    learning_rate: &Tensor,
    found_inf: Option<&Tensor>,
    options: &AdamOptions,
) -> Result<(), Error> {
    let operation = "the Adam step";
    let counted = [
        ("first moments", exp_avgs),
        ("second moments", exp_avg_sqs),
        ("step counts", steps),
    ];
    check_lengths(operation, parameters, &counted)?;
    let lists = [parameters, exp_avgs, exp_avg_sqs, steps].map(ffi::pointers);
    let options = ffi::AdamOptions {
        beta1: options.beta1,
        beta2: options.beta2,
        epsilon: options.epsilon,
        weight_decay: options.weight_decay,
        decoupled: options.decoupled.into(),
    };
    // SAFETY: the tensors are alive for the call, and the lists are equally long, as
    // checked above. The shim checks that they agree in shape and memory order.
    let status = unsafe {
        ffi::kernels_adam_step(
            lists[0].as_ptr(),
            lists[1].as_ptr(),
            lists[2].as_ptr(),
            lists[3].as_ptr(),
            parameters.len(),
            ffi::pointer(learning_rate),
            ffi::nullable(found_inf),
            &options,
        )
    };
    status.context(operation)
}

/// Runs one fused SGD step, which updates `parameters` from their `.grad`s and the momentum `buffers` in
/// place. The buffers start at zero and have the parameters' shapes and strides. The device and the learning
/// rate are as for [`adam_step`]. A parameter without a gradient is skipped, along with its buffer.
///
/// # Errors
/// As for [`adam_step`].
pub fn sgd_step(
    parameters: &[Tensor],
    buffers: &[Tensor],
    learning_rate: &Tensor,
    found_inf: Option<&Tensor>,
    options: &SgdOptions,
) -> Result<(), Error> {
    let operation = "the SGD step";
    check_lengths(operation, parameters, &[("momentum buffers", buffers)])?;
    let lists = [parameters, buffers].map(ffi::pointers);
    let options = ffi::SgdOptions {
        momentum: options.momentum,
        weight_decay: options.weight_decay,
        nesterov: options.nesterov.into(),
    };
    // SAFETY: the tensors are alive for the call, and the lists are equally long, as
    // checked above. The shim checks that they agree in shape and memory order.
    let status = unsafe {
        ffi::kernels_sgd_step(
            lists[0].as_ptr(),
            lists[1].as_ptr(),
            parameters.len(),
            ffi::pointer(learning_rate),
            ffi::nullable(found_inf),
            &options,
        )
    };
    status.context(operation)
}

/// Zeroes the gradients of `tensors` in place, so that they can remain views into the reducer's buckets.
/// Tensors without a gradient are skipped.
///
/// # Errors
/// [`Error::Failed`] if libtorch reports an error.
pub fn zero_grads(tensors: &[Tensor]) -> Result<(), Error> {
    let pointers = ffi::pointers(tensors);
    // SAFETY: the tensors are alive for the call; the count is the length of `pointers`.
    unsafe { ffi::kernels_zero_grads(pointers.as_ptr(), pointers.len()) }
        .context("zeroing gradients")
}

/// Multiplies the gradients of `tensors` by `inverse`, and sets `found_inf` to 1 if one of them is not finite. Both
/// are float32 scalars on their device. An optimizer step that is given such a `found_inf` changes nothing.
///
/// # Errors
/// [`Error::Failed`] if libtorch reports an error.
pub fn unscale_grads(
    tensors: &[Tensor],
    inverse: &Tensor,
    found_inf: &mut Tensor,
) -> Result<(), Error> {
    let pointers = ffi::pointers(tensors);
    let (inverse, found_inf) = (ffi::pointer(inverse), found_inf.as_mut_ptr());
    // SAFETY: the tensors are alive for the call; the count is the length of `pointers`.
    unsafe { ffi::kernels_unscale_grads(pointers.as_ptr(), pointers.len(), inverse, found_inf) }
        .context("unscaling gradients")
}

/// Writes the total L2 norm of the gradients of `tensors` to `norm`, a float32 scalar on their device. Its
/// last bit depends on the device and on the number of threads.
///
/// # Errors
/// [`Error::Failed`] if libtorch reports an error.
pub fn grad_norm(tensors: &[Tensor], norm: &mut Tensor) -> Result<(), Error> {
    let pointers = ffi::pointers(tensors);
    // SAFETY: the tensors are alive for the call; the count is the length of `pointers`.
    unsafe { ffi::kernels_grad_norm(pointers.as_ptr(), pointers.len(), norm.as_mut_ptr()) }
        .context("computing the gradient norm")
}

/// Clips the gradients of `tensors`, whose total norm is `norm`, to the maximum norm `most`, like
/// `torch.nn.utils.clip_grad_norm_`.
///
/// # Errors
/// [`Error::Failed`] if libtorch reports an error.
pub fn clip_grads(tensors: &[Tensor], norm: &Tensor, most: f64) -> Result<(), Error> {
    let (pointers, norm) = (ffi::pointers(tensors), ffi::pointer(norm));
    // SAFETY: the tensors are alive for the call; the count is the length of `pointers`.
    unsafe { ffi::kernels_clip_grads(pointers.as_ptr(), pointers.len(), norm, most) }
        .context("clipping gradients")
}

/// Interpolates each of `tensors` in place towards a target of the same shape, like `Tensor.lerp_` with the
/// weight `share`. This is the EMA update.
///
/// # Errors
/// [`Error::LengthMismatch`]; [`Error::Failed`] if libtorch reports an error.
pub fn lerp(tensors: &[Tensor], targets: &[Tensor], share: f64) -> Result<(), Error> {
    let operation = "averaging weights";
    check_lengths(operation, tensors, &[("targets", targets)])?;
    let (pointers, targets) = (ffi::pointers(tensors), ffi::pointers(targets));
    // SAFETY: all tensors are alive for the call, and the lists are equally long, as checked
    // above.
    unsafe { ffi::kernels_lerp(pointers.as_ptr(), targets.as_ptr(), pointers.len(), share) }
        .context(operation)
}

/// Removes the gradients of `tensors`, like `zero_grad(set_to_none=True)`. The next backward pass then
/// assigns its gradients instead of adding them to zeros.
///
/// # Errors
/// [`Error::Failed`] if libtorch reports an error.
pub fn clear_grads(tensors: &[Tensor]) -> Result<(), Error> {
    let pointers = ffi::pointers(tensors);
    // SAFETY: the tensors are alive for the call; the count is the length of `pointers`.
    unsafe { ffi::kernels_clear_grads(pointers.as_ptr(), pointers.len()) }
        .context("dropping gradients")
}

/// While this exists, the [training kernels](crate::training) of its thread write each weight's new gradient over its
/// previous one. It is not `Send`, because each thread has its own recycled gradients.
#[derive(Debug)]
pub struct RecycledGrads(std::marker::PhantomData<*const ()>);

impl RecycledGrads {
    /// Removes the gradients of `tensors` like [`clear_grads`], but keeps their memory for the next backward pass.
    ///
    /// # Errors
    /// [`Error::Failed`] if libtorch reports an error.
    pub fn of(tensors: &[Tensor]) -> Result<Self, Error> {
        let recycled = Self(std::marker::PhantomData);
        let pointers = ffi::pointers(tensors);
        // SAFETY: the tensors are alive for the call; the count is the length of `pointers`.
        unsafe { ffi::kernels_recycle_grads(pointers.as_ptr(), pointers.len()) }
            .context("recycling gradients")?;
        Ok(recycled)
    }
}

impl Drop for RecycledGrads {
    fn drop(&mut self) {
        // SAFETY: the call only empties a map that belongs to this thread.
        unsafe { ffi::kernels_release_recycled_grads() }
    }
}

/// Copies each tensor's gradient into the matching tensor of `places`, which becomes its `.grad`.
///
/// # Errors
/// [`Error::LengthMismatch`]; [`Error::Failed`] when a gradient is missing or has another shape.
pub fn move_grads(tensors: &[Tensor], places: &[Tensor]) -> Result<(), Error> {
    let operation = "moving gradients";
    check_lengths(operation, tensors, &[("places", places)])?;
    let (pointers, places) = (ffi::pointers(tensors), ffi::pointers(places));
    // SAFETY: all tensors are alive for the call, and the lists are equally long, as checked
    // above.
    unsafe { ffi::kernels_move_grads(pointers.as_ptr(), places.as_ptr(), pointers.len()) }
        .context(operation)
}
