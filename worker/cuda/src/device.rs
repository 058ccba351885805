//! CUDA and NCCL, loaded at run time if there is a GPU, so that one binary runs on machines with and without
//! GPUs. The worker's device is chosen elsewhere.

use std::ffi::CString;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use crate::environment::{has_gpus, hides_gpus};
use crate::error::{Context, Error, failed};
use crate::ffi;

/// The environment variable that overrides the path of this crate's NCCL library.
const LIBRARY_VARIABLE: &str = "C10D_NCCL_LIBRARY";

/// The file name of this crate's NCCL library, which is searched for next to the executable.
const LIBRARY_NAME: &str = "libc10d_nccl.so";

/// The environment variable in which a packaged worker's launcher says why it has provided no CUDA libraries.
const UNUSABLE_VARIABLE: &str = "C10D_CUDA_UNUSABLE";

/// Whether CUDA is available, as determined by [`load`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Cuda {
    /// CUDA and NCCL are loaded and there is at least one GPU.
    Ready {
        /// The number of GPUs that are visible to this process.
        devices: u32,
    },
    /// The machine has no GPU that this process can see.
    Absent {
        /// The reason: there is no driver or no device.
        reason: String,
    },
    /// There is a GPU, but it cannot be used.
    Unusable {
        /// The reason: an outdated driver, a missing library, or CUDA's error message.
        reason: String,
    },
}

/// The properties of a GPU, as reported by the driver.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeviceInfo {
    /// The GPU's product name.
    pub name: String,
    /// The UUID as `nvidia-smi -L` and DCGM print it: `GPU-` and five groups of hex.
    pub uuid: String,
    /// The compute capability, major then minor. bfloat16 is native from (8, 0).
    pub compute_capability: (u32, u32),
    /// The GPU's total memory in bytes.
    pub total_memory: u64,
}

/// Loads libtorch_cuda and this crate's NCCL library if there is a GPU. Until then, tch reports CUDA as
/// unavailable too. Repeated calls are cheap.
///
/// The NCCL library is loaded from `C10D_NCCL_LIBRARY` if that is set, and otherwise from the executable's
/// directory or the build directory. Without [`environment::prepare`](crate::environment::prepare), NCCL's
/// watchdog terminates the process when a collective fails.
///
/// # Errors
/// [`Error::NcclLibrary`] if CUDA's libraries load but this crate's NCCL library is missing, and
/// [`Error::OtherCuda`] if that library does not load with them.
pub fn load() -> Result<Cuda, Error> {
    static LOADING: Mutex<()> = Mutex::new(());
    // The driver library can be installed without a running driver, so check the device node. A process whose GPUs
    // are hidden needs no CUDA libraries, and a package gives it none.
    let sees_gpu = Path::new("/dev/nvidiactl").exists() && !hides_gpus();
    if let Ok(reason) = std::env::var(UNUSABLE_VARIABLE) {
        return Ok(if sees_gpu || has_gpus() {
            Cuda::Unusable { reason }
        } else {
            Cuda::Absent { reason }
        });
    }
    // The lock guards no data, so a panic under it leaves nothing inconsistent.
    let _lock = LOADING.lock().unwrap_or_else(PoisonError::into_inner);
    // SAFETY: dlopen of libtorch's own library, whose initialisers are libtorch's.
    if let Err(failure) = unsafe { ffi::shim_cuda_load_libtorch() }.check() {
        let reason = failure.message;
        return Ok(if sees_gpu {
            Cuda::Unusable { reason }
        } else {
            Cuda::Absent { reason }
        });
    }
    crate::cudnn::preload();
    load_shim()?;
    let mut devices = 0;
    // SAFETY: `devices` is writable; the library is loaded, which the shim checks.
    match unsafe { ffi::shim_cuda_device_count(&mut devices) }.check() {
        Err(failure) => Ok(Cuda::Unusable {
            reason: failure.message,
        }),
        Ok(()) => Ok(match u32::try_from(devices) {
            Ok(devices @ 1..) => Cuda::Ready { devices },
            _ => Cuda::Absent {
                reason: String::from("the driver sees no device"),
            },
        }),
    }
}

/// Returns the properties of the GPU with this index.
///
/// # Errors
/// [`Error::Failed`] when there is no such device or CUDA is not loaded.
pub fn device_info(index: u32) -> Result<DeviceInfo, Error> {
    let mut raw = ffi::DeviceInfo {
        name: [0; 256],
        uuid: [0; 16],
        capability_major: 0,
        capability_minor: 0,
        total_memory: 0,
    };
    // SAFETY: `raw` is writable and as large as the shim expects; an index that does
    // not exist is refused by CUDA.
    unsafe { ffi::shim_cuda_device_info(c_index(index), &mut raw) }
        .context("querying the GPU's properties")?;
    let name: Vec<u8> = raw.name.into_iter().take_while(|byte| *byte != 0).collect();
    Ok(DeviceInfo {
        name: String::from_utf8_lossy(&name).into_owned(),
        uuid: format_uuid(raw.uuid),
        compute_capability: (
            raw.capability_major.unsigned_abs(),
            raw.capability_minor.unsigned_abs(),
        ),
        total_memory: raw.total_memory,
    })
}

/// Blocks until the GPU with this index has completed all queued work. A device that waits
/// for a lost peer returns when the group is aborted.
///
/// # Errors
/// [`Error::Failed`] if CUDA reports an error or is not loaded.
pub fn synchronize(index: u32) -> Result<(), Error> {
    // SAFETY: no pointers; an index that does not exist is refused by CUDA.
    unsafe { ffi::shim_cuda_synchronize(c_index(index)) }.context("waiting for the GPU")
}

/// Returns the unused memory of libtorch's caching allocator to the GPUs, like `torch.cuda.empty_cache`.
///
/// # Errors
/// [`Error::Failed`] if CUDA reports an error or is not loaded.
pub fn empty_cache() -> Result<(), Error> {
    // SAFETY: no arguments.
    unsafe { ffi::shim_cuda_empty_cache() }.context("releasing GPU memory")
}

/// Sets `torch.backends.cudnn.benchmark` and `torch.backends.cudnn.deterministic`. This needs no GPU.
pub fn configure_cudnn(benchmark: bool, deterministic: bool) {
    ffi::shim_cuda_configure_cudnn(benchmark, deterministic);
}

/// Returns the free memory, in bytes, of the GPU with this index.
///
/// # Errors
/// [`Error::Failed`] if CUDA reports an error or is not loaded.
pub fn free_memory(index: u32) -> Result<u64, Error> {
    let mut bytes = 0;
    // SAFETY: `bytes` is writable; an index that does not exist is refused by CUDA.
    unsafe { ffi::shim_cuda_free_memory(c_index(index), &mut bytes) }
        .context("querying the free GPU memory")?;
    Ok(bytes)
}

/// Loads the NCCL library from the first candidate path that works.
fn load_shim() -> Result<(), Error> {
    let mut tried = Vec::new();
    let candidates = candidates();
    for path in &candidates {
        let text = path.display().to_string();
        let name = CString::new(&*text).map_err(|error| failed("loading CUDA", error))?;
        // SAFETY: dlopen of this crate's own library, built from the same sources; a
        // file that is something else fails to offer the symbol asked for.
        match unsafe { ffi::shim_cuda_load_shim(name.as_ptr()) }.check() {
            Ok(()) => return Ok(()),
            Err(failure) => tried.push(format!("{text} ({})", failure.message)),
        }
    }
    let tried = tried.join("; ");
    Err(match candidates.iter().any(|path| path.is_file()) {
        true => Error::OtherCuda { tried },
        false => Error::NcclLibrary { tried },
    })
}

/// Returns the candidate paths of the NCCL library, in order of preference. A path set by the user is the
/// only candidate.
fn candidates() -> Vec<PathBuf> {
    if let Some(path) = std::env::var_os(LIBRARY_VARIABLE) {
        return vec![path.into()];
    }
    let beside = std::env::current_exe().map(|program| program.with_file_name(LIBRARY_NAME));
    let built = Some(env!("BUILT_LIBRARY")).filter(|built| !built.is_empty());
    beside.into_iter().chain(built.map(Into::into)).collect()
}

/// Converts a GPU index for the C interface. It saturates at `i8::MAX`, an index that no machine has.
pub fn c_index(index: u32) -> i32 {
    i32::from(i8::try_from(index).unwrap_or(i8::MAX))
}

fn format_uuid(bytes: [u8; 16]) -> String {
    let mut text = String::from("GPU");
    for (position, byte) in bytes.iter().enumerate() {
        if matches!(position, 0 | 4 | 6 | 8 | 10) {
            text.push('-');
        }
        text.push_str(&format!("{byte:02x}"));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uuid_reads_as_nvidia_smi_prints_it() {
        let uuid = format_uuid(std::array::from_fn(|i| i as u8 * 0x11));
        assert_eq!(uuid, "GPU-00112233-4455-6677-8899-aabbccddeeff");
    }
}
