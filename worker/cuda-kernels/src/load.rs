//! Compiles, loads and checks the kernels, once for each dtype in a process. A process computes on one GPU.

use std::sync::{LazyLock, Once, OnceLock};

use cuda::{Cubin, Module};
use tch::{Device, Kind};

use crate::check;
use crate::launch::Kernels;

/// Whether the kernels are used unless `C10D_CUDA_KERNELS` is `0` or `1`. That needs a real GPU to have passed them.
const ARE_DEFAULT: bool = false;

static ARE_ENABLED: LazyLock<bool> = LazyLock::new(|| {
    std::env::var_os("C10D_CUDA_KERNELS").map_or(ARE_DEFAULT, |value| value == "1")
});

const SOURCE: &str = include_str!("kernels.cu");

/// The dtypes, in the order of their numbers in `kernels.cu`.
const KINDS: [Kind; 3] = [Kind::Float, Kind::Half, Kind::BFloat16];

const OF_EVERY_KIND: [&str; 9] = [
    "norm_statistics",
    "norm_forward",
    "norm_pool_forward",
    "norm_gradient_sums",
    "norm_backward",
    "norm_pool_backward",
    "sum_over_groups",
    "gather_images",
    "to_squares",
];
const OF_FLOAT32: [&str; 2] = ["adam_count", "adam_update"];

static COMPILED: [OnceLock<Result<Cubin, String>>; 3] = [const { OnceLock::new() }; 3];
static LOADED: [OnceLock<Option<Kernels>>; 3] = [const { OnceLock::new() }; 3];

/// Compiles the kernels for activations of `kind` and a compute capability. This needs no GPU.
///
/// # Errors
/// Fails for a dtype other than float32, float16 and bfloat16, for bfloat16 before capability 8.0, and without NVRTC.
pub fn compile(kind: Kind, capability: (u32, u32)) -> Result<Cubin, String> {
    let element = element(kind)?;
    Cubin::compile(SOURCE, &format!("ELEMENT={element}"), capability)
        .map_err(|error| error.to_string())
}

/// Starts compiling the kernels for `kind` on another thread, so that [`Kernels::of`] waits less.
pub fn compile_ahead(gpu: u32, kind: Kind) {
    if let (true, Ok(element)) = (*ARE_ENABLED, element(kind)) {
        // Without the thread, the first use compiles them.
        let thread = std::thread::Builder::new().name("nvrtc".into());
        drop(thread.spawn(move || compiled(gpu, element)));
    }
}

fn element(kind: Kind) -> Result<usize, String> {
    let found = KINDS.iter().position(|other| *other == kind);
    found.ok_or_else(|| format!("there are none for {kind:?}"))
}

fn compiled(gpu: u32, element: usize) -> &'static Result<Cubin, String> {
    COMPILED[element].get_or_init(|| {
        let info = cuda::device_info(gpu).map_err(|error| error.to_string())?;
        compile(KINDS[element], info.compute_capability)
    })
}

impl Kernels {
    /// Returns the kernels for activations of `kind` on `device`. Returns `None` on a CPU, if they are turned off, and if
    /// they do not compile or differ from their references, which is logged once. The first call for a dtype waits for the GPU.
    pub fn of(device: Device, kind: Kind) -> Option<Self> {
        static WARNING: Once = Once::new();
        let (true, Device::Cuda(gpu), Ok(element)) = (*ARE_ENABLED, device, element(kind)) else {
            return None;
        };
        let kernels = LOADED[element].get_or_init(|| match Self::load(gpu as u32, kind) {
            Ok(kernels) => {
                tracing::info!(?kind, "using the fused GPU kernels");
                Some(kernels)
            }
            Err(reason) => {
                tracing::debug!(?kind, reason, "the fused GPU kernels have failed");
                let reason = reason.lines().next().unwrap_or_default();
                WARNING.call_once(|| {
                    tracing::warn!(?kind, reason, "the fused GPU kernels are not used");
                });
                None
            }
        });
        kernels.filter(|kernels| kernels.device() == device)
    }

    /// Loads the kernels anew, and checks them.
    ///
    /// # Errors
    /// Says why they cannot be used.
    pub fn load(gpu: u32, kind: Kind) -> Result<Self, String> {
        let cubin = compiled(gpu, element(kind)?).as_ref()?;
        let mut names = OF_EVERY_KIND.to_vec();
        names.extend(OF_FLOAT32.iter().filter(|_| kind == Kind::Float));
        let module = Module::load(gpu, cubin, &names).map_err(|error| error.to_string())?;
        let module = Box::leak(Box::new(module));
        let kernels = Self { module, gpu, kind };
        check::every_kernel(kernels).map_err(|error| error.to_string())?;
        Ok(kernels)
    }
}
