//! CUDA graphs, which capture a sequence of GPU work once and replay it with a single call:
//! <https://docs.nvidia.com/cuda/cuda-c-programming-guide/index.html#cuda-graphs>.

use std::ffi::c_void;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use crate::device::c_index;
use crate::error::{Context, Error, failed};
use crate::ffi;

/// A captured CUDA graph, like `torch.cuda.CUDAGraph`. Every replay reads and writes the same addresses, so
/// the tensors used during capture must stay alive and must not be reallocated.
#[derive(Debug)]
pub struct Graph {
    // The pointer makes the graph `!Send`, as it was captured on a stream of this thread.
    handle: *mut c_void,
}

impl Graph {
    /// Captures the operations that `work` queues on GPU `device`, without running them. `work` must not
    /// synchronise with the GPU, and must have been warmed up, because libraries choose their algorithms on
    /// first use.
    ///
    /// # Errors
    /// [`Error::Failed`] if the capture fails, for example because `work` synchronised, or if the environment has
    /// `C10D_CUDA_GRAPHS=0`.
    pub fn record<T>(device: u32, work: impl FnOnce() -> T) -> Result<(Self, T), Error> {
        if std::env::var_os("C10D_CUDA_GRAPHS").is_some_and(|value| value == "0") {
            return Err(failed(RECORDING, "C10D_CUDA_GRAPHS=0 turns graphs off"));
        }
        let mut handle = std::ptr::null_mut();
        // SAFETY: `handle` is writable; an index that does not exist is refused by CUDA.
        unsafe { ffi::shim_cuda_graph_begin(c_index(device), &mut handle) }.context(RECORDING)?;
        let graph = Self { handle };
        let done = catch_unwind(AssertUnwindSafe(work));
        // SAFETY: the recording has begun, on this thread, and ends once.
        let ended = unsafe { ffi::shim_cuda_graph_end(graph.handle) }.context(RECORDING);
        match done {
            Ok(done) => {
                ended?;
                Ok((graph, done))
            }
            Err(panic) => {
                drop(graph);
                resume_unwind(panic)
            }
        }
    }

    /// Queues a replay of the graph after the GPU's pending work.
    ///
    /// # Errors
    /// [`Error::Failed`] if CUDA reports an error.
    pub fn replay(&self) -> Result<(), Error> {
        // SAFETY: the handle is alive, and its recording has ended.
        unsafe { ffi::shim_cuda_graph_replay(self.handle) }.context("replaying a CUDA graph")
    }
}

const RECORDING: &str = "recording a CUDA graph";

impl Drop for Graph {
    fn drop(&mut self) {
        // SAFETY: the handle came from the shim and is freed once.
        unsafe { ffi::shim_cuda_graph_free(self.handle) }
    }
}
