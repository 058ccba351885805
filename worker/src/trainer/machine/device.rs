//! Selects and configures the device that this worker trains on.

use cuda::Cuda;
use protocol::Precision;
use settings::training::Convolution;
use tch::{Device, Kind};
use worker_control::TrainError;

use crate::policy::Policy;
use crate::trainer::failure::{environment, first_line};
use crate::trainer::setup::{DeviceChoice, Settings};

/// The training device and its capabilities.
#[derive(Debug, Clone)]
pub(crate) struct Compute {
    pub(crate) device: Device,
    pub(crate) native_bf16: bool,
    pub(crate) unreliable_fp16: bool,
    /// The UUID of the GPU; empty on a CPU.
    pub(crate) gpu_uuid: String,
    /// The number of CPU threads for libtorch's kernels and for image decoding.
    pub(crate) threads: usize,
}

/// Returns the free bytes of a GPU, and `None` for a CPU or for a GPU that does not answer.
pub(crate) fn free_gpu_memory(device: Device) -> Option<u64> {
    match device {
        Device::Cuda(index) => cuda::free_memory(index as u32).ok(),
        _ => None,
    }
}

impl Compute {
    pub(crate) fn name(&self) -> String {
        match self.device {
            Device::Cuda(index) => format!("cuda:{index}"),
            _ => "cpu".to_owned(),
        }
    }

    /// Returns the GPU's index, or `None` on a CPU. A GPU runs asynchronously, so a call may return before
    /// its work is done.
    pub(crate) fn gpu(&self) -> Option<u32> {
        match self.device {
            Device::Cuda(index) => Some(index as u32),
            _ => None,
        }
    }

    /// Makes `--precision auto` choose fp32 on a CPU where the fused kernels are faster than libtorch's for bf16. They
    /// are with AVX512-BF16 alone, and are not expected to be with AMX. `cpuinfo` is the text of `/proc/cpuinfo`.
    pub(crate) fn prefer_fused_kernels(&mut self, settings: &Settings, cpuinfo: &str) {
        let fuses = self.gpu().is_none() && settings.training.convolution == Convolution::Fused;
        self.native_bf16 &= !fuses || settings.precision.is_some() || cpuinfo.contains("amx_bf16");
    }

    /// Sets the number of CPU threads for computing and decoding.
    pub(crate) fn use_threads(&mut self, threads: u32) {
        let threads = threads.max(1) as usize;
        if std::mem::replace(&mut self.threads, threads) != threads {
            tracing::info!(threads, "the number of CPU threads has changed");
        }
        tch::set_num_threads(threads as i32);
    }

    /// Starts compiling the fused GPU kernels that a run with these settings will need.
    pub(crate) fn compile_kernels(&self, settings: &Settings, policy: Policy) {
        if let Some(gpu) = self.gpu().filter(|_| policy.kernels.fuse_on_gpu()) {
            let mut kinds = vec![kind_of(self.precision(settings)), Kind::Float];
            kinds.dedup();
            (kinds.into_iter()).for_each(|kind| cuda_kernels::compile_ahead(gpu, kind));
        }
    }

    /// Returns the precision of a group of such devices.
    pub(crate) fn precision(&self, settings: &Settings) -> Precision {
        let reliable_fp16 = self.gpu().is_some() && !self.unreliable_fp16;
        let fastest = Precision::fastest(self.native_bf16, reliable_fp16);
        settings.precision.unwrap_or(fastest)
    }

    /// Returns the memory of dropped tensors to the GPU. Until then, it does not count as free, and NCCL cannot use it.
    pub(crate) fn empty_cache(&self) -> Result<(), TrainError> {
        match self.gpu() {
            Some(_) => cuda::empty_cache().map_err(crate::trainer::failure::device),
            None => Ok(()),
        }
    }
}

/// Returns the dtype of the activations.
pub(crate) fn kind_of(precision: Precision) -> Kind {
    match precision {
        Precision::Fp32 => Kind::Float,
        Precision::Bf16 => Kind::BFloat16,
        Precision::Fp16 => Kind::Half,
    }
}

/// Selects the requested device. `auto` is the first visible GPU, or the CPU if there is none.
pub(crate) fn choose(asked: DeviceChoice) -> Result<Compute, TrainError> {
    let mut cpu = Compute {
        device: Device::Cpu,
        native_bf16: cpu_bf16(),
        unreliable_fp16: false,
        gpu_uuid: String::new(),
        threads: 1,
    };
    // Use one thread until the coordinator has divided the CPUs among the workers of this machine.
    cpu.use_threads(1);
    if asked == DeviceChoice::Cpu {
        return Ok(cpu);
    }
    match cuda::load() {
        Ok(Cuda::Ready { .. }) => {
            let info = cuda::device_info(0);
            let info = info.map_err(|error| TrainError::Device(first_line(error)))?;
            tracing::info!(name = info.name, uuid = info.uuid, "computing on a GPU");
            // Native bf16 needs compute capability 8.0 (Ampere) or later.
            let native_bf16 = info.compute_capability.0 >= 8;
            Ok(Compute {
                device: Device::Cuda(0),
                native_bf16,
                unreliable_fp16: has_unreliable_fp16(&info.name),
                gpu_uuid: info.uuid,
                ..cpu
            })
        }
        Ok(Cuda::Unusable { reason }) => Err(TrainError::Device(format!(
            "the GPU of this machine cannot be used: {}; --device cpu trains without it",
            first_line(reason)
        ))),
        // A worker that was assigned a GPU must not fall back to the CPU if that GPU disappears.
        Ok(Cuda::Absent { reason })
            if asked == DeviceChoice::Auto && !cuda::environment::has_gpus() =>
        {
            tracing::info!(reason, "computing on the CPU");
            Ok(cpu)
        }
        Ok(Cuda::Absent { reason }) => Err(TrainError::Device(format!(
            "a GPU was requested, but none was found ({reason}); give a container one with --gpus all \
             (Docker) or a limit of nvidia.com/gpu (Kubernetes), or train with --device cpu"
        ))),
        Err(error) => Err(environment(error)),
    }
}

/// Returns whether a GPU of this name is a Turing card without tensor cores, on which fp16 is known to give NaN losses:
/// a GTX 16xx, or a workstation card from the T400 to the T2000.
fn has_unreliable_fp16(name: &str) -> bool {
    let number = |text: &str| text.parse::<u32>().unwrap_or_default();
    name.split_whitespace()
        .any(|word| match word.strip_prefix('T') {
            Some(digits) => (400..=2000).contains(&number(digits)),
            None => name.contains("GTX") && (1600..1700).contains(&number(word)),
        })
}

fn cpu_bf16() -> bool {
    #[cfg(target_arch = "x86_64")]
    return std::arch::is_x86_feature_detected!("avx512bf16");
    #[cfg(not(target_arch = "x86_64"))]
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fused_kernels_replace_bf16_on_cpus_without_amx() {
        let mut settings = crate::trainer::all_reduce::reduction::tests::settings();
        settings.precision = None;
        for (device, convolution, cpuinfo, bf16) in [
            (Device::Cpu, Convolution::Fused, "avx512_bf16", false),
            (Device::Cpu, Convolution::Fused, "amx_bf16", true),
            (Device::Cpu, Convolution::Auto, "", true),
            (Device::Cuda(0), Convolution::Fused, "", true),
        ] {
            let mut compute = Compute {
                device,
                native_bf16: true,
                unreliable_fp16: false,
                gpu_uuid: String::new(),
                threads: 1,
            };
            settings.training.convolution = convolution;
            compute.prefer_fused_kernels(&settings, cpuinfo);
            assert_eq!(
                compute.native_bf16, bf16,
                "{device:?} {convolution:?} {cpuinfo}"
            );
        }
    }

    #[test]
    fn fp16_is_avoided_on_turing_cards_without_tensor_cores() {
        for (name, expected) in [
            ("NVIDIA GeForce GTX 1660 Ti", true),
            ("NVIDIA GeForce GTX 1650 with Max-Q Design", true),
            ("Quadro T2000", true),
            ("NVIDIA T400 4GB", true),
            ("Tesla T4", false),
            ("NVIDIA T4G", false),
            ("NVIDIA TITAN RTX", false),
            ("NVIDIA GeForce RTX 2060", false),
        ] {
            assert_eq!(has_unreliable_fp16(name), expected, "{name}");
        }
    }
}
