//! What a worker does differently on a GPU and on a CPU. These choices are pure functions of the device and the settings.
//! Other code reads them, and never tests the device itself.

mod kernels;

use models::ImageSize;
use settings::augment::AugmentOn;
use settings::training::Training;
use tch::Device;

pub use self::kernels::Kernels;

/// The most images of 224 px that a GPU gets in a forward pass without gradients. Fewer would not saturate it.
const GPU_INFERENCE_BATCH: usize = 256;

/// The local batch size up to which a GPU's gradients are all-reduced after the backward pass. Up to this size, CUDA graphs
/// are expected to gain more than overlapping the two does. That is estimated from the number of launches.
const FLATTENED_BATCH: u32 = 128;

/// An unmeasured estimate of the GPU memory that a forward pass in fp32 takes at its peak, for each pixel of its batch.
const INFERENCE_BYTES_PER_PIXEL: u64 = 512;

/// Returns the batch size of `predict` and the other commands that only read images, each of this many `pixels`.
/// `free_memory` is that of the GPU, and `None` on a CPU. A batch takes at most half of it, and is a power of two.
pub(crate) fn batch_of_command(pixels: usize, free_memory: Option<u64>) -> usize {
    let Some(free) = free_memory else {
        return 32;
    };
    let fit = free / 2 / INFERENCE_BYTES_PER_PIXEL / pixels.max(1) as u64;
    1 << (fit as usize)
        .min(gpu_inference_batch(pixels))
        .max(1)
        .ilog2()
}

/// Returns the number of images with this many `pixels` that saturate a GPU in a forward pass.
fn gpu_inference_batch(pixels: usize) -> usize {
    (GPU_INFERENCE_BATCH * 224 * 224 / pixels.max(1)).min(GPU_INFERENCE_BATCH)
}

/// The choices for one model on one device. The ranks of a group have the same kind of device, and so the same policy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Policy {
    pub(crate) kernels: Kernels,
    /// Whether the device computes while the host goes on. Results are then read late and copied in bulk, and the
    /// device's start overlaps the decoding.
    pub(crate) is_asynchronous: bool,
    /// Whether the device has memory of its own, which holds the decoded images and the feature cache. Running out of it is
    /// an error that a worker survives, whereas a CPU's free memory must be checked beforehand.
    pub(crate) has_own_memory: bool,
    /// Whether a step overwrites the last step's gradients instead of zeroing them first, which saves a pass over memory.
    pub(crate) recycles_gradients: bool,
    /// Whether crops, flips and affine transforms run on the device.
    pub(crate) augments_on_device: bool,
    /// Whether cuDNN times its algorithms for the shapes that recur. Otherwise it takes the first deterministic one that
    /// its heuristics suggest, and a run repeats bit for bit.
    pub(crate) searches_convolutions: bool,
    /// The most images in a forward pass that joins several batches, as validation and the fit of the head do. With 0, they
    /// stay apart, which suits a CPU's caches.
    pub(crate) inference_batch: usize,
    /// The same for the ghost groups of precise BN.
    pub(crate) precise_batch: usize,
    /// The batch size to which a frozen forward pass is padded. libtorch selects kernels by batch size, and an image's
    /// output must be bitwise identical however many other images missed the feature cache.
    pub(crate) padded_batch: usize,
    /// The batch size in which a trial extracts features.
    pub(crate) trial_batch: usize,
    /// Up to this batch size per rank, one all-reduce of all gradients follows the backward pass. Larger batches overlap
    /// the two with DDP's gradient buckets, as all batches do with `None`.
    pub(crate) flattened_batch: Option<u32>,
}

impl Policy {
    /// Returns the policy for images of `size`.
    pub(crate) fn of(device: Device, training: &Training, size: ImageSize) -> Self {
        let kernels = Kernels::of(device, training.convolution);
        let cpu = Self {
            kernels,
            is_asynchronous: false,
            has_own_memory: false,
            recycles_gradients: true,
            augments_on_device: training.augment_on == AugmentOn::Device,
            searches_convolutions: false,
            inference_batch: 0,
            precise_batch: 0,
            padded_batch: 4,
            trial_batch: 16,
            flattened_batch: None,
        };
        if kernels.is_cpu() {
            return cpu;
        }
        let is_fused = kernels.fuse_on_gpu() && training.model.is_resnet();
        let inference_batch = gpu_inference_batch(size.area());
        Self {
            kernels,
            is_asynchronous: true,
            has_own_memory: true,
            recycles_gradients: false,
            augments_on_device: training.augment_on != AugmentOn::Host,
            searches_convolutions: !training.model.is_resnet(),
            inference_batch,
            // libtorch would compute the groups one by one anyway.
            precise_batch: if is_fused { inference_batch } else { 0 },
            padded_batch: 32,
            trial_batch: 32,
            flattened_batch: Some(FLATTENED_BATCH),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GPU: Device = Device::Cuda(0);

    fn policy(device: Device, side: u32, settings: &[(&str, &str)]) -> Policy {
        let settings =
            (settings.iter()).map(|(key, value)| ((*key).to_owned(), (*value).to_owned()));
        Policy::of(device, &settings::read(settings).unwrap(), side.into())
    }

    #[test]
    fn a_gpu_joins_fewer_large_images_and_a_cpu_none() {
        let batch = |device, side| policy(device, side, &[]).inference_batch;
        assert_eq!(
            [32, 224, 448, 4096].map(|side| batch(GPU, side)),
            [256, 256, 64, 0]
        );
        assert_eq!(batch(Device::Cpu, 224), 0);
    }

    #[test]
    fn a_command_fills_a_gpu_as_far_as_its_free_memory_allows() {
        for (side, gibibytes, batch) in [
            (224, None, 32),
            (224, Some(80), 256),
            (224, Some(4), 64),
            (448, Some(80), 64),
            (224, Some(0), 1),
        ] {
            let free = gibibytes.map(|count: u64| count << 30);
            assert_eq!(
                batch_of_command(side * side, free),
                batch,
                "{side} {gibibytes:?}"
            );
        }
    }

    #[test]
    fn only_a_fused_resnet_joins_the_groups_of_precise_batch_norm() {
        for (device, setting, fuses, batch) in [
            (GPU, ("model", "resnet50"), true, 256),
            (GPU, ("model", "efficientnet_b0"), true, 0),
            (GPU, ("convolution", "direct"), false, 0),
            (Device::Cpu, ("convolution", "fused"), false, 0),
        ] {
            let policy = policy(device, 224, &[setting]);
            let found = (policy.kernels.fuse_on_gpu(), policy.precise_batch);
            assert_eq!(found, (fuses, batch), "{device:?} {setting:?}");
        }
    }

    #[test]
    fn auto_augments_on_a_gpu_but_not_on_a_cpu() {
        let on = |device| {
            let policy = |place| policy(device, 224, &[("augment-on", place)]);
            ["host", "auto", "device"].map(|place| policy(place).augments_on_device)
        };
        assert_eq!(on(GPU), [false, true, true]);
        assert_eq!(on(Device::Cpu), [false, false, true]);
    }
}
