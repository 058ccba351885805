//! Asynchronous copies to a GPU, from pinned memory and on a stream of their own, so that they overlap its work.

use tch::{Device, Kind, Tensor};

use crate::error::{Context, Error, failed};
use crate::ffi;

const COPYING: &str = "copying a batch to the device";

/// Concatenates `parts` into a flat uint8 tensor in host memory, which is pinned if `device` is a GPU. It queues
/// nothing on the GPU, so another thread may capture a CUDA graph meanwhile.
///
/// # Errors
/// [`Error::Failed`] if memory runs out or CUDA reports an error.
pub fn stage(parts: &[impl AsRef<[u8]>], device: Device) -> Result<Tensor, Error> {
    let parts = Vec::from_iter(parts.iter().map(AsRef::as_ref));
    let bytes = parts.iter().map(|part| part.len()).sum::<usize>() as i64;
    let staged = if let Device::Cuda(gpu) = device {
        let mut out = std::ptr::null_mut();
        // SAFETY: `out` is writable, and on success it is a tensor that the caller owns.
        unsafe {
            let status = ffi::shim_cuda_pinned(gpu as i32, bytes, &mut out);
            status.context(COPYING)?;
            Tensor::from_ptr(out)
        }
    } else {
        Tensor::f_empty([bytes], (Kind::Uint8, Device::Cpu))
            .map_err(|error| failed(COPYING, error))?
    };
    let mut place = staged.data_ptr().cast::<u8>();
    for part in parts {
        // SAFETY: the tensor is new, contiguous, in host memory, and as long as all parts together.
        unsafe {
            place.copy_from_nonoverlapping(part.as_ptr(), part.len());
            place = place.add(part.len());
        }
    }
    Ok(staged)
}

/// A copy of a tensor in GPU memory, which may still be in progress.
#[derive(Debug)]
pub struct Upload(Tensor);

impl Upload {
    /// Starts copying a tensor from host memory to `gpu`. The tensor is pinned first, if it is not yet.
    ///
    /// # Errors
    /// [`Error::Failed`] if memory runs out or CUDA reports an error.
    pub fn begin(mut tensor: Tensor, gpu: usize) -> Result<Self, Error> {
        let mut out = std::ptr::null_mut();
        // SAFETY: libtorch does not reuse pinned memory until its copy is done. `out` is writable, and on
        // success it is a tensor that the caller owns.
        unsafe {
            let status = ffi::shim_cuda_upload(gpu as i32, tensor.as_mut_ptr(), &mut out);
            status.context(COPYING)?;
            Ok(Self(Tensor::from_ptr(out)))
        }
    }

    /// Returns the copy. The thread's stream waits for all uploads begun so far, but the thread itself does not.
    ///
    /// # Errors
    /// [`Error::Failed`] if CUDA reports an error.
    pub fn join(mut self) -> Result<Tensor, Error> {
        // SAFETY: the tensor is alive.
        unsafe { ffi::shim_cuda_upload_join(self.0.as_mut_ptr()) }.context(COPYING)?;
        Ok(self.0)
    }
}
