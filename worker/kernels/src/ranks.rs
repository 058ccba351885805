//! The all-reduce that `SyncBatchNorm` uses for its batch statistics, as a callback for the C++ code.

use std::ffi::c_void;
use std::mem::ManuallyDrop;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use shim::Status;
use tch::Tensor;
use torch_sys::C_tensor;

use crate::ffi;

/// An all-reduce (sum) for `SyncBatchNorm`. Every rank calls it equally often, with tensors of the same
/// shape: once per BatchNorm layer in the forward pass, and in reverse order in the backward pass.
pub trait SumOverRanks: Send + Sync {
    /// Replaces the float64 `values` with their sums over all ranks, which are identical on every rank.
    ///
    /// # Errors
    /// Returns the message of a failed collective, with which the forward or backward pass then fails.
    fn sum(&self, values: &mut Tensor) -> Result<(), String>;
}

/// The process group of a `SyncBatchNorm` layer, and whether this rank contributes samples.
#[derive(Clone)]
pub struct Ranks {
    sum: Arc<Arc<dyn SumOverRanks>>,
    counts: bool,
}

impl Ranks {
    /// Wraps the all-reduce `sum`. `counts` is false if this rank has only a dummy sample, which it runs to
    /// take part in the collectives. Its gradients must then be zero.
    #[must_use]
    pub fn new(sum: Arc<dyn SumOverRanks>, counts: bool) -> Self {
        Self {
            sum: Arc::new(sum),
            counts,
        }
    }

    /// Returns the callbacks for C++, which holds a reference to the context for as long as it needs it.
    pub(crate) fn as_ffi(&self) -> ffi::NormRanks {
        ffi::NormRanks {
            sum,
            retain,
            release,
            context: Arc::as_ptr(&self.sum).cast(),
            counts: i32::from(self.counts),
        }
    }
}

impl std::fmt::Debug for Ranks {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let counts = self.counts;
        f.debug_struct("Ranks").field("counts", &counts).finish()
    }
}

type Context = Arc<dyn SumOverRanks>;

unsafe extern "C" fn sum(context: *const c_void, values: *mut C_tensor) -> Status {
    // SAFETY: the context comes from `as_ffi`, and C++ holds a reference to it.
    let context = unsafe { &*context.cast::<Context>() };
    // SAFETY: the tensor is alive for the call and is the caller's, so it is not dropped here.
    let mut values = ManuallyDrop::new(unsafe { Tensor::from_ptr(values) });
    // A panic must not unwind through C++.
    let done = catch_unwind(AssertUnwindSafe(|| context.sum(&mut values)));
    Status::of(done.unwrap_or_else(|_| Err("summing over the ranks panicked".to_owned())))
}

unsafe extern "C" fn retain(context: *const c_void) {
    // SAFETY: the context comes from `as_ffi`, and is alive for the call.
    unsafe { Arc::increment_strong_count(context.cast::<Context>()) }
}

unsafe extern "C" fn release(context: *const c_void) {
    // SAFETY: undoes one `retain`.
    unsafe { Arc::decrement_strong_count(context.cast::<Context>()) }
}
