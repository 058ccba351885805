//! DDP's gradient reducer: it hooks into the parameters' autograd nodes and
//! all-reduces gradients, bucket by bucket, while the backward pass still runs.

use std::time::Duration;

use tch::{TchError, Tensor};

use crate::error::{Context, Error, failed};
use crate::ffi;
use crate::process_group::ProcessGroup;

/// The gradient bucketing options of a [`Reducer`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReducerOptions {
    /// The size of the first bucket in bytes. A small value lets communication start early.
    pub first_bucket_bytes: u32,
    /// The size of the other buckets in bytes, like DDP's `bucket_cap_mb`.
    pub bucket_bytes: u32,
    /// Whether gradients are views into the buckets, which saves a copy and its memory. Such gradients must
    /// be zeroed in place, not detached or replaced.
    pub gradient_as_bucket_view: bool,
    /// Whether float32 gradients are rounded to bfloat16 for their all-reduce.
    pub compresses: bool,
}

impl Default for ReducerOptions {
    /// Returns DDP's default bucket sizes (1 MiB, then 25 MiB), with `gradient_as_bucket_view`.
    fn default() -> Self {
        Self {
            first_bucket_bytes: 1 << 20,
            bucket_bytes: 25 << 20,
            gradient_as_bucket_view: true,
            compresses: false,
        }
    }
}

/// The duration of each phase of one training step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timings {
    /// The time from `prepare_for_forward` until the first gradient is ready.
    pub forward: Duration,
    /// The time from the first ready gradient to the last.
    pub backward_compute: Duration,
    /// The time from the last gradient to the end of the last all-reduce: the communication that did not
    /// overlap with the backward pass.
    pub allreduce_wait: Duration,
}

/// Reduces the gradients of a list of parameters over a [`ProcessGroup`].
///
/// Per step: [`prepare_for_forward`](Self::prepare_for_forward), forward,
/// [`backward`](Self::backward). Every parameter must take part in the loss, on
/// every rank. Each `.grad` then holds the sum of the ranks' gradients.
///
/// Unlike DDP, it does not divide by the world size. c10d divides a gradient that lies in its bucket already, but
/// multiplies any other by a reciprocal, so the first step of a new process would round differently from the others.
///
/// The reducer keeps the parameters and the group's connections alive. It is not `Send`, because it must not
/// be dropped while a backward pass runs on another thread. Drop it after a failed backward pass.
#[derive(Debug)]
pub struct Reducer {
    handle: *mut ffi::ShimReducer,
    // Autograd reaches the Reducer through hooks on these.
    _parameters: Vec<Tensor>,
    group: ProcessGroup,
}

impl Reducer {
    /// Attaches to `parameters`: leaves that require gradients, in the same order and
    /// with equal shapes and strides on every rank, which is verified by a collective.
    /// Values are not synchronised: broadcast them first.
    ///
    /// # Errors
    /// [`Error::Failed`] if the list is empty, the ranks' parameters differ or the collective fails;
    /// [`Error::Aborted`].
    pub fn new(
        parameters: &[Tensor],
        group: &ProcessGroup,
        options: ReducerOptions,
    ) -> Result<Self, Error> {
        let operation = "attaching the gradient reducer";
        if parameters.is_empty() {
            return Err(failed(operation, "no parameters"));
        }
        let parameters: Vec<Tensor> = parameters.iter().map(Tensor::shallow_clone).collect();
        let pointers = ffi::pointers(&parameters);
        let mut handle = std::ptr::null_mut();
        // SAFETY: tensors and group are alive for the call, and the Reducer takes its own references to both;
        // the count is the length of `pointers`; `handle` is writable.
        let status = unsafe {
            ffi::c10d_reducer_new(
                pointers.as_ptr(),
                pointers.len(),
                group.as_ptr(),
                i64::from(options.first_bucket_bytes),
                i64::from(options.bucket_bytes),
                i32::from(options.gradient_as_bucket_view),
                i32::from(options.compresses),
                &mut handle,
            )
        };
        status.context(operation)?;
        Ok(Self {
            handle,
            _parameters: parameters,
            group: group.clone(),
        })
    }

    /// Starts a training step. On a GPU, the second call also rebuilds the buckets once in the order in which
    /// the gradients became ready, which needs a broadcast.
    ///
    /// # Errors
    /// The errors of any collective, and [`Error::Failed`] if the previous step did not finish.
    pub fn prepare_for_forward(&mut self) -> Result<(), Error> {
        // SAFETY: the handle is alive as long as `self`, and `&mut` prevents concurrent calls.
        unsafe { ffi::c10d_reducer_prepare_for_forward(self.handle) }
            .context("preparing the forward pass")
    }

    /// Runs the backward pass of `loss` and returns when the gradients are reduced
    /// (NCCL: when that is queued; see [`ProcessGroup::check`]).
    ///
    /// # Errors
    /// [`Error::Failed`] when a peer fails or is too slow, or the pass itself fails;
    /// [`Error::Aborted`]. The gradients are then unspecified.
    pub fn backward(&mut self, loss: &Tensor) -> Result<(), Error> {
        let operation = "the backward pass";
        // SAFETY: handle and loss are alive for the call; `&mut` prevents concurrent calls.
        let status = unsafe {
            ffi::c10d_reducer_prepare_for_backward(self.handle, loss.as_ptr().cast_mut())
        };
        status.context(operation)?;
        let result = loss.f_backward();
        // Check the group first: an abort is the real cause of any error from libtorch.
        self.group.check().map_err(|error| match error {
            Error::Aborted { .. } => Error::Aborted { operation },
            other => other,
        })?;
        result.map_err(|error| match error {
            TchError::Torch(message) => failed(operation, first_paragraph(&message)),
            other => failed(operation, other),
        })
    }

    /// Returns the timings of the last step, or `None` before the first step is complete. On CUDA, it waits
    /// for the device to finish that step.
    ///
    /// # Errors
    /// [`Error::Failed`] when CUDA reports an error.
    pub fn last_timings(&self) -> Result<Option<Timings>, Error> {
        let mut raw = ffi::Timings::default();
        // SAFETY: the handle is alive as long as `self`; `raw` is writable.
        unsafe { ffi::c10d_reducer_timings(self.handle, &mut raw) }
            .context("reading the reducer's timer")?;
        let duration = |nanos| u64::try_from(nanos).ok().map(Duration::from_nanos);
        Ok((|| {
            Some(Timings {
                forward: duration(raw.forward)?,
                backward_compute: duration(raw.backward_compute)?,
                allreduce_wait: duration(raw.allreduce_wait)?,
            })
        })())
    }
}

impl Drop for Reducer {
    fn drop(&mut self) {
        // SAFETY: the pointer came from the shim and is freed once. This also removes the hooks from the
        // parameters, which are still alive.
        unsafe { ffi::c10d_reducer_free(self.handle) }
    }
}

/// Strips the C++ backtrace that tch includes in c10's error messages.
fn first_paragraph(message: &str) -> &str {
    let first = message.split("\nException raised from").next();
    first.unwrap_or(message).trim_end()
}
