//! CUDA and NCCL tests: one for any machine, and an ignored one that needs a GPU.

use c10d::{Backend, Error, ProcessGroup, Reducer, ReducerOptions, Store};
use cuda::Cuda;
use tch::{Device, Kind, Tensor};

use crate::ranks::{options, zero_grads};

/// Forms an NCCL group of one rank.
fn alone() -> Result<ProcessGroup, Error> {
    let store = Store::in_memory().unwrap();
    let mut options = options();
    options.backend = Backend::Nccl { device: 0 };
    ProcessGroup::new(&store, "nccl", 0, 1, &options)
}

#[test]
fn every_machine_says_whether_it_has_gpus_or_why_not() {
    match cuda::load().unwrap() {
        Cuda::Ready { devices } => {
            let info = cuda::device_info(devices - 1).unwrap();
            assert!(
                info.uuid.starts_with("GPU-") && info.total_memory > 0,
                "{info:?}"
            );
            assert!(cuda::device_info(devices).is_err());
        }
        Cuda::Unusable { reason } => panic!("{reason}"),
        Cuda::Absent { reason } => {
            assert!(!reason.is_empty());
            assert!(matches!(
                cuda::device_info(0),
                Err(cuda::Error::Failed { .. })
            ));
            let error = alone().unwrap_err();
            assert!(matches!(error, Error::Failed { .. }), "{error:?}");
        }
    }
}

#[test]
#[ignore = "needs a GPU"]
fn one_rank_trains_and_aborts_on_a_gpu() {
    assert!(matches!(cuda::load().unwrap(), Cuda::Ready { .. }));
    let group = alone().unwrap();
    let cuda = (Kind::Float, Device::Cuda(0));
    let mut sum = Tensor::ones([4], cuda);
    group.all_reduce_sum(&mut sum).unwrap();
    group.broadcast(&[sum.shallow_clone()], 0).unwrap();

    let leaf = Tensor::ones([4], cuda).set_requires_grad(true);
    let mut reducer =
        Reducer::new(&[leaf.shallow_clone()], &group, ReducerOptions::default()).unwrap();
    for _ in 0..2 {
        zero_grads(&[leaf.shallow_clone()]);
        reducer.prepare_for_forward().unwrap();
        reducer.backward(&(&leaf * &sum).sum(Kind::Float)).unwrap();
    }
    assert_eq!(leaf.grad().sum(Kind::Float).double_value(&[]), 4.0);
    assert!(reducer.last_timings().unwrap().is_some());

    group.abort().unwrap();
    cuda::synchronize(0).unwrap();
    let later = group.all_reduce_sum(&mut sum).unwrap_err();
    assert!(matches!(later, Error::Aborted { .. }), "{later:?}");
    let checked = group.check().unwrap_err();
    assert!(matches!(checked, Error::Aborted { .. }), "{checked:?}");
}

/// The `csrc/` of the crate `cuda` comes first in the include path. A `cuda.h` there would leave `CUDA_VERSION` undefined, on which the
/// layout of libtorch's classes depends.
#[test]
fn no_header_of_the_shim_hides_one_of_cuda_or_nccl() {
    let csrc = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../cuda/csrc");
    for header in ["cuda.h", "cuda_runtime.h", "cuda_runtime_api.h", "nccl.h"] {
        for folder in [csrc.clone(), csrc.join("cuda_forward")] {
            assert!(!folder.join(header).exists(), "{header} in {folder:?}");
        }
    }
}
