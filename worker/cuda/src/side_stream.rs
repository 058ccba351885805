//! A second stream, on which a GPU computes what the current stream does not need at once.

use tch::Tensor;

use crate::device::c_index;
use crate::error::{Context, Error};
use crate::ffi;

/// The most bytes of inputs that stay allocated for the side stream's sake. Beyond that, it is joined.
const MAX_HELD_BYTES: usize = 512 << 20;

/// Work that runs beside the current stream until [`join`](Self::join), or until this is dropped. A CUDA graph captures it
/// as a parallel branch.
#[derive(Debug)]
pub struct SideStream {
    gpu: i32,
    /// The inputs of the work since the last join. The allocator would give their memory to the current stream's next
    /// operation. `None` if there is no such work.
    inputs: Option<Vec<Tensor>>,
}

impl SideStream {
    /// Returns the side stream of this GPU.
    pub fn new(gpu: u32) -> Self {
        Self {
            gpu: c_index(gpu),
            inputs: None,
        }
    }

    /// Queues the operations of `work` on the side stream, after the work that the current stream has now. Their results
    /// may be used after the next join. `inputs` are the tensors that they read and that may be dropped before then.
    ///
    /// # Errors
    /// [`Error::Failed`] if CUDA reports an error.
    pub fn run<T>(&mut self, inputs: &[&Tensor], work: impl FnOnce() -> T) -> Result<T, Error> {
        let bytes = |input: &Tensor| input.numel() * input.kind().elt_size_in_bytes();
        if self.inputs.iter().flatten().map(bytes).sum::<usize>() > MAX_HELD_BYTES {
            self.join()?;
        }
        let mut previous = 0;
        // SAFETY: `previous` is writable.
        unsafe { ffi::shim_cuda_side_enter(self.gpu, &mut previous) }.context(SWITCHING)?;
        let _entered = Entered {
            gpu: self.gpu,
            previous,
        };
        let held = self.inputs.get_or_insert_default();
        held.extend(inputs.iter().map(|input| input.shallow_clone()));
        Ok(work())
    }

    /// Makes the current stream wait for the side stream. The thread itself does not wait.
    ///
    /// # Errors
    /// [`Error::Failed`] if CUDA reports an error.
    pub fn join(&mut self) -> Result<(), Error> {
        match self.inputs.take() {
            Some(_inputs) => ffi::shim_cuda_side_join(self.gpu).context(SWITCHING),
            None => Ok(()),
        }
    }
}

const SWITCHING: &str = "switching CUDA streams";

impl Drop for SideStream {
    fn drop(&mut self) {
        // A failed GPU fails the next operation too.
        let _ = self.join();
    }
}

/// Restores the thread's stream, also after a panic.
struct Entered {
    gpu: i32,
    previous: i64,
}

impl Drop for Entered {
    fn drop(&mut self) {
        // SAFETY: `previous` came from the shim, on this thread.
        unsafe { ffi::shim_cuda_side_leave(self.gpu, self.previous) }
    }
}
