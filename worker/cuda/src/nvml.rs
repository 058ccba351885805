//! Reads the load of a GPU from NVML, the library behind `nvidia-smi`, which comes with the driver.

use std::ffi::{CString, c_char, c_int, c_uint, c_void};

use libloading::Library;
use protocol::GpuUsage;

/// `nvmlDevice_t`.
type Device = *mut c_void;
/// `nvmlReturn_t`, which is 0 on success.
type Status = c_int;

/// `NVML_TEMPERATURE_GPU`, the sensor of the chip.
const CHIP: c_int = 0;

/// NVML's handle of one GPU.
#[derive(Debug)]
pub struct Sensors {
    library: Library,
    device: Device,
}

impl Sensors {
    /// Returns `None` if NVML is missing or does not know the GPU with this `uuid`.
    pub fn open(uuid: &str) -> Option<Self> {
        let uuid = CString::new(uuid).ok()?;
        let mut device: Device = std::ptr::null_mut();
        // SAFETY: the library is the driver's, the signatures are those of nvml.h, and both pointers are valid.
        unsafe {
            let library = Library::new("libnvidia-ml.so.1").ok()?;
            let init = (library.get::<extern "C" fn() -> Status>("nvmlInit_v2")).ok()?;
            let find = library.get::<extern "C" fn(*const c_char, *mut Device) -> Status>(
                "nvmlDeviceGetHandleByUUID",
            );
            let is_found = init() == 0 && find.ok()?(uuid.as_ptr(), &mut device) == 0;
            is_found.then_some(Self { library, device })
        }
    }

    /// Returns `None` if the GPU does not tell its utilization, as with MIG. This can block while a GPU fails.
    pub fn read(&self) -> Option<GpuUsage> {
        let mut temperature_celsius = 0;
        // SAFETY: the signatures are those of nvml.h, in which `nvmlUtilization_t` has two unsigned ints, and
        // `nvmlMemory_t` three unsigned long longs.
        unsafe {
            let [percent, _]: [c_uint; 2] = self.get("nvmlDeviceGetUtilizationRates")?;
            // A GPU that shares the host's memory reports none.
            let [total, _, used]: [u64; 3] =
                self.get("nvmlDeviceGetMemoryInfo").unwrap_or_default();
            let temperature = (self.library)
                .get::<extern "C" fn(Device, c_int, *mut c_uint) -> Status>(
                    "nvmlDeviceGetTemperature",
                );
            temperature.ok()?(self.device, CHIP, &mut temperature_celsius);
            Some(GpuUsage {
                utilization: f64::from(percent.min(100)) / 100.0,
                memory_used_bytes: used,
                memory_total_bytes: total,
                temperature_celsius,
            })
        }
    }

    /// # Safety
    /// The `function` must take a device and a pointer to a `T`.
    unsafe fn get<T: Default>(&self, function: &str) -> Option<T> {
        let mut value = T::default();
        // SAFETY: the caller vouches for the signature.
        let get =
            unsafe { (self.library).get::<extern "C" fn(Device, *mut T) -> Status>(function) };
        (get.ok()?(self.device, &mut value) == 0).then_some(value)
    }
}
