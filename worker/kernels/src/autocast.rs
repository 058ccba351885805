//! Mixed precision for a block of code, like `torch.autocast`. tch's own autocast supports only CUDA.

use tch::{Device, Kind};

use crate::error::{Context, Error};
use crate::ffi;

/// Runs `body` with bfloat16 autocast for `device`'s type on this thread: convolutions and matrix products
/// use bfloat16, while precision-sensitive operations stay in float32. The previous state is restored
/// afterwards, even on a panic. Leaving the outermost scope clears autocast's cache of cast weights.
///
/// # Errors
/// [`Error::Failed`] for devices other than CPU and CUDA.
pub fn autocast_bf16<T>(device: Device, body: impl FnOnce() -> T) -> Result<T, Error> {
    let _scope = enter(device, false)?;
    Ok(body())
}

/// Like [`autocast_bf16`], with float16.
///
/// # Errors
/// As for [`autocast_bf16`].
pub fn autocast_fp16<T>(device: Device, body: impl FnOnce() -> T) -> Result<T, Error> {
    let _scope = enter(device, true)?;
    Ok(body())
}

/// Suspends autocast for `body`, like `torch.autocast(enabled=False)`.
///
/// # Errors
/// As for [`autocast_bf16`].
pub fn without_autocast<T>(device: Device, body: impl FnOnce() -> T) -> Result<T, Error> {
    let _scope = enter(device, false)?;
    // Leaving a scope sets the state that it has recorded.
    let mut inner = enter(device, false)?;
    inner.previous.enabled = 0;
    drop(inner);
    Ok(body())
}

/// Returns the dtype of this thread's autocast for `device`'s type, if it is enabled.
pub fn autocast_kind(device: Device) -> Option<Kind> {
    // SAFETY: the call only reads the state of this thread.
    match unsafe { ffi::kernels_autocast(device.is_cuda().into()) } {
        0 => None,
        1 => Some(Kind::BFloat16),
        _ => Some(Kind::Half),
    }
}

struct Enabled {
    device_type: i32,
    previous: ffi::AutocastState,
}

fn enter(device: Device, half: bool) -> Result<Enabled, Error> {
    let operation = "autocast";
    let device_type = match device {
        Device::Cpu => 0,
        Device::Cuda(_) => 1,
        other => {
            let message = format!("{other:?} is neither CPU nor CUDA");
            return Err(Error::Failed { operation, message });
        }
    };
    let mut previous = ffi::AutocastState::default();
    // SAFETY: the device type is one that the shim knows; `previous` is writable.
    unsafe { ffi::kernels_autocast_enter(device_type, half.into(), &mut previous) }
        .context(operation)?;
    Ok(Enabled {
        device_type,
        previous,
    })
}

impl Drop for Enabled {
    fn drop(&mut self) {
        // SAFETY: undoes one `kernels_autocast_enter` on the same thread, to which the guard is bound
        // by living on the stack of its caller.
        unsafe { ffi::kernels_autocast_leave(self.device_type, &self.previous) }
    }
}
