//! Compiles the kernels with the real NVRTC, which needs no GPU. `make kernel-check` installs it.

use tch::Kind;

/// The compute capabilities for which the pinned libtorch has kernels, on x86_64 or aarch64.
const CAPABILITIES: [(u32, u32); 7] = [(7, 5), (8, 0), (8, 6), (9, 0), (10, 0), (11, 0), (12, 0)];

#[test]
#[ignore = "needs NVRTC"]
fn every_dtype_compiles_for_every_architecture() {
    for capability in CAPABILITIES {
        for kind in [Kind::Float, Kind::Half, Kind::BFloat16] {
            let compiled = cuda_kernels::compile(kind, capability);
            let is_supported = kind != Kind::BFloat16 || capability.0 >= 8;
            assert_eq!(
                compiled.is_ok(),
                is_supported,
                "{kind:?} on {capability:?}: {:?}",
                compiled.err()
            );
        }
    }
}
