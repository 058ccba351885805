//! The kernels against plain libtorch in float64. These tests need a GPU, so they are ignored here: the integration tests
//! run them on the fake GPU, and `make gpu-check` on a real one.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod checks;
mod resnet;

use cuda::Cuda;
use cuda_kernels::Kernels;
use tch::{Device, Kind};

const GPU: Device = Device::Cuda(0);

/// Returns the kernels of each dtype that the GPU supports.
fn all() -> Vec<(Kernels, Kind)> {
    assert!(matches!(cuda::load().unwrap(), Cuda::Ready { .. }));
    let mut kinds = vec![Kind::Float, Kind::Half];
    if cuda::device_info(0).unwrap().compute_capability.0 >= 8 {
        kinds.push(Kind::BFloat16);
    }
    kinds
        .iter()
        .for_each(|kind| cuda_kernels::compile_ahead(0, *kind));
    let load = |kind| (Kernels::load(0, kind).unwrap(), kind);
    kinds.into_iter().map(load).collect()
}
