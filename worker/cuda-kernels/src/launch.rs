//! The loaded kernels, and the tensors and addresses that they take.

use std::ffi::c_void;

use cuda::Module;
use kernels::Error;
use tch::{Device, Kind, Tensor};

/// The threads of a block, as in `kernels.cu`.
pub(crate) const THREADS: i64 = 256;
/// The most blocks along the second and third dimension of a grid.
pub(crate) const MAX_GRID: i64 = 65_535;

/// The kernels for activations of one dtype on one GPU.
#[derive(Clone, Copy, Debug)]
pub struct Kernels {
    pub(crate) module: &'static Module,
    pub(crate) gpu: u32,
    pub(crate) kind: Kind,
}

/// An address in GPU memory, or null.
#[derive(Clone, Copy, Debug, Default)]
#[repr(transparent)]
pub(crate) struct Address(usize);

impl Address {
    pub(crate) fn of<'a>(tensor: impl Into<Option<&'a Tensor>>) -> Self {
        let pointer = tensor.into().map(Tensor::data_ptr);
        Self(pointer.map_or(0, <*mut c_void>::addr))
    }
}

impl Kernels {
    pub(crate) fn device(self) -> Device {
        Device::Cuda(self.gpu as usize)
    }

    /// Launches a kernel, unless its grid is empty.
    ///
    /// # Safety
    /// As for [`Module::launch`].
    pub(crate) unsafe fn launch<T>(
        self,
        name: &str,
        grid: [i64; 3],
        argument: &T,
    ) -> Result<(), Error> {
        if grid.contains(&0) {
            return Ok(());
        }
        let grid = grid.map(|blocks| u32::try_from(blocks).unwrap_or(u32::MAX));
        // SAFETY: the caller vouches for the argument.
        unsafe { self.module.launch(name, grid, THREADS as u32, argument) }.map_err(failed)
    }

    /// Returns uninitialized activations of the size `[N, C, H, W]`, in channels_last memory.
    pub(crate) fn empty(self, [n, c, h, w]: [i64; 4]) -> Tensor {
        Tensor::empty_strided(
            [n, c, h, w],
            [h * w * c, 1, w * c, c],
            (self.kind, self.device()),
        )
    }

    /// Returns `x` as the kernels read activations: channels_last, in their dtype, and aligned to 16 bytes. That is a
    /// copy unless `x` already is so.
    pub(crate) fn dense(self, x: &Tensor) -> Result<Tensor, Error> {
        let size = self.size_of(x)?;
        let is_dense = x.permute([0, 2, 3, 1]).is_contiguous();
        if is_dense && x.kind() == self.kind && x.data_ptr().addr().is_multiple_of(16) {
            return Ok(x.shallow_clone());
        }
        let mut copy = self.empty(size);
        copy.copy_(x);
        Ok(copy)
    }

    /// Returns the size of a tensor that must be `[N, C, H, W]` on this GPU.
    pub(crate) fn size_of(self, x: &Tensor) -> Result<[i64; 4], Error> {
        let size = x.size().try_into().ok();
        size.filter(|_| x.device() == self.device())
            .ok_or_else(|| refused("it needs [N, C, H, W] on its GPU", x))
    }

    /// Returns the address of a tensor that must be on this GPU and contiguous, and have `count` values of `kind`.
    pub(crate) fn values(self, tensor: &Tensor, kind: Kind, count: i64) -> Result<Address, Error> {
        let fits = (tensor.device(), tensor.kind()) == (self.device(), kind)
            && tensor.numel() as i64 == count
            && tensor.is_contiguous();
        let needed = || format!("it needs {count} contiguous values of {kind:?} on its GPU");
        fits.then(|| Address::of(tensor))
            .ok_or_else(|| refused(&needed(), tensor))
    }
}

/// Returns the number of blocks that cover `count` items with `each` of them.
pub(crate) fn blocks(count: i64, each: i64) -> i64 {
    (count + each - 1) / each
}

/// Converts a size to a kernel's `int`. Half of its range is left for the indices that a kernel counts beyond it.
pub(crate) fn int(size: i64) -> Result<i32, Error> {
    let fits = (0..1 << 30).contains(&size);
    fits.then_some(size as i32)
        .ok_or_else(|| Error::Refused(format!("the size {size} is out of range")))
}

pub(crate) fn refused(rule: &str, tensor: &Tensor) -> Error {
    let (kind, size, device) = (tensor.kind(), tensor.size(), tensor.device());
    Error::Refused(format!("{rule}, got {kind:?} of {size:?} on {device:?}"))
}

pub(crate) fn failed(error: cuda::Error) -> Error {
    Error::Failed {
        operation: "a fused kernel",
        message: error.to_string(),
    }
}
