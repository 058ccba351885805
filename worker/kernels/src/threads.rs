//! libtorch's threads.

use std::ffi::c_void;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Mutex;

use crate::ffi;

type Body<'a> = &'a (dyn Fn(usize) + Sync);

pub(crate) fn count() -> usize {
    tch::get_num_threads() as usize
}

/// Calls `body` on up to `threads` threads, with the index of each. A panic continues on the calling thread.
pub(crate) fn run(threads: usize, body: Body<'_>) {
    unsafe extern "C" fn call(context: *const c_void, thread: i32) {
        // SAFETY: the context is the `Body` below, which outlives the threads.
        unsafe { (*context.cast::<Body<'_>>())(thread as usize) }
    }
    let panic = Mutex::new(None);
    let guarded: Body<'_> = &|thread| {
        if let Err(payload) = catch_unwind(AssertUnwindSafe(|| body(thread)))
            && let Ok(mut panic) = panic.lock()
        {
            *panic = Some(payload);
        }
    };
    // SAFETY: the body is `Sync` and does not unwind, and the call returns once all threads are done.
    unsafe { ffi::kernels_parallel(threads as i32, call, (&raw const guarded).cast()) };
    if let Ok(Some(payload)) = panic.into_inner() {
        resume_unwind(payload);
    }
}
