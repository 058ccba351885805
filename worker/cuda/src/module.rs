//! Compiles CUDA C with NVRTC, which comes with libtorch, and launches its kernels on libtorch's current stream.

use std::collections::HashMap;
use std::ffi::{CStr, CString, c_void};

use cudarc::driver::{DriverError, result as driver, sys};
use cudarc::nvrtc::{result as nvrtc, sys as nvrtc_sys};

use crate::device::c_index;
use crate::error::{Context, Error, failed};
use crate::ffi;

/// Machine code for one compute capability.
#[derive(Debug)]
pub struct Cubin(Vec<u8>);

impl Cubin {
    /// Compiles `source` with the macro definition `define`, such as `N=1`. This needs no GPU.
    ///
    /// # Errors
    /// [`Error::Failed`] if NVRTC is missing, or with its log if it fails.
    pub fn compile(source: &str, define: &str, (major, minor): (u32, u32)) -> Result<Self, Error> {
        const COMPILING: &str = "compiling with NVRTC";
        // SAFETY: loading NVRTC runs only its own initialisers.
        if !unsafe { nvrtc_sys::is_culib_present() } {
            return Err(failed(COMPILING, "libnvrtc.so.13 is missing"));
        }
        let source = CString::new(source).map_err(|error| failed(COMPILING, error))?;
        let program =
            nvrtc::create_program(&source, None).map_err(|error| failed(COMPILING, error))?;
        let options = [format!("-arch=sm_{major}{minor}"), format!("-D{define}")];
        // SAFETY: the program is alive until the last call, and the buffer has the size that NVRTC has asked for.
        unsafe {
            let cubin = nvrtc::compile_program(program, &options).and_then(|()| {
                let mut size = 0;
                nvrtc_sys::nvrtcGetCUBINSize(program, &mut size).result()?;
                let mut cubin = vec![0_u8; size];
                nvrtc_sys::nvrtcGetCUBIN(program, cubin.as_mut_ptr().cast()).result()?;
                Ok(Self(cubin))
            });
            let log = nvrtc::get_program_log(program).unwrap_or_default();
            let _ = nvrtc::destroy_program(program);
            let log = Vec::from_iter(log.into_iter().map(|letter| letter.to_ne_bytes()[0]));
            let log = CStr::from_bytes_until_nul(&log).unwrap_or_default();
            cubin.map_err(|error| failed(COMPILING, format!("{error} {}", log.to_string_lossy())))
        }
    }
}

/// The kernels of a [`Cubin`] on one GPU. They stay loaded until the process ends.
#[derive(Debug)]
pub struct Module {
    gpu: i32,
    context: sys::CUcontext,
    kernels: HashMap<&'static str, sys::CUfunction>,
}

// SAFETY: CUDA's handles may be used on any thread.
unsafe impl Send for Module {}
// SAFETY: as for `Send`, and nothing is changed after loading.
unsafe impl Sync for Module {}

impl Module {
    /// Loads the kernels with these `names`. Requires [`load`](crate::load).
    ///
    /// # Errors
    /// [`Error::Failed`] if one of them is missing, or if CUDA reports an error.
    pub fn load(gpu: u32, cubin: &Cubin, names: &[&'static str]) -> Result<Self, Error> {
        let gpu = c_index(gpu);
        // SAFETY: the image comes from NVRTC, and each handle from the call before. libtorch uses the primary context too.
        let load = || unsafe {
            let context = driver::primary_ctx::retain(driver::device::get(gpu)?)?;
            driver::ctx::set_current(context)?;
            let module = driver::module::load_data(cubin.0.as_ptr().cast())?;
            let kernels = names.iter().map(|name| {
                let symbol = CString::new(*name).unwrap_or_default();
                Ok((*name, driver::module::get_function(module, symbol)?))
            });
            Ok(Self {
                gpu,
                context,
                kernels: kernels.collect::<Result<_, DriverError>>()?,
            })
        };
        load().map_err(|error: DriverError| failed("loading kernels", error))
    }

    /// Queues the kernel `name` on the current stream, for a `grid` of blocks of `threads`.
    ///
    /// # Safety
    /// The kernel must take one argument, whose layout is that of `T`. The addresses in it must be valid for all that the
    /// kernel reads and writes, in the order of the stream.
    ///
    /// # Errors
    /// [`Error::Failed`] if there is no such kernel, or if CUDA reports an error.
    pub unsafe fn launch<T>(
        &self,
        name: &str,
        grid: [u32; 3],
        threads: u32,
        argument: &T,
    ) -> Result<(), Error> {
        const LAUNCHING: &str = "launching a kernel";
        let kernel = self.kernels.get(name);
        let kernel = *kernel.ok_or_else(|| failed(LAUNCHING, format!("{name} is not loaded")))?;
        let mut stream = std::ptr::null_mut();
        let mut arguments = [std::ptr::from_ref(argument).cast_mut().cast::<c_void>()];
        // SAFETY: the handles are alive, CUDA only copies the argument, and the caller vouches for its contents.
        unsafe {
            ffi::shim_cuda_current_stream(self.gpu, &mut stream).context(LAUNCHING)?;
            // Autograd's thread may not have called CUDA yet.
            driver::ctx::set_current(self.context).and_then(|()| {
                let block = (threads, 1, 1);
                driver::launch_kernel(kernel, grid.into(), block, 0, stream.cast(), &mut arguments)
            })
        }
        .map_err(|error| failed(LAUNCHING, format!("{name}: {error}")))
    }
}
