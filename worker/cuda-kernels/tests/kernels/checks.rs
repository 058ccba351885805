//! Each kernel on its own.

use cuda_kernels::Statistics;
use cuda_kernels::check::{self, After};

use crate::all;

#[test]
#[ignore = "needs a GPU"]
fn every_kernel_passes_its_check() {
    for (kernels, _) in all() {
        check::every_kernel(kernels).unwrap();
    }
}

#[test]
#[ignore = "needs a GPU"]
fn batch_norm_of_unequal_groups_odd_sizes_and_running_statistics() {
    let groups = |size, momentum| Statistics::Groups { size, momentum };
    let cases = [
        ([50, 8, 3, 5], groups(16, 1.0)),
        ([7, 72, 9, 9], groups(7, 0.1)),
        ([33, 128, 1, 1], groups(16, 0.5)),
        ([9, 16, 2, 1], groups(16, 1.0)),
        // Each thread has more rows than it loads at once.
        ([40, 512, 14, 15], groups(2, 1.0)),
        // The sums of a group have more parts than one pass over the threads reads.
        ([3, 8, 47, 46], groups(3, 1.0)),
        ([1, 24, 5, 4], Statistics::Running),
    ];
    for (kernels, kind) in all() {
        for (size, statistics) in cases {
            for after in [
                After::Nothing,
                After::Relu,
                After::AddRelu,
                After::ReluMaxPool,
            ] {
                let checked = check::norm(kernels, size, after, statistics);
                checked.unwrap_or_else(|error| panic!("{kind:?} {size:?} {after:?}: {error}"));
            }
        }
    }
}

#[test]
#[ignore = "needs a GPU"]
fn batch_norm_refuses_what_its_kernels_cannot_compute() {
    let (kernels, _) = all()[0];
    let whole = Statistics::Groups {
        size: 16,
        momentum: 1.0,
    };
    for (size, cause) in [
        ([2, 12, 3, 3], "a multiple of 8"),
        ([1, 8, 1, 1], "more than one value"),
    ] {
        let error = check::norm(kernels, size, After::Relu, whole).unwrap_err();
        assert!(error.to_string().contains(cause), "{error}");
    }
}

#[test]
#[ignore = "needs a GPU"]
fn the_input_of_any_size_and_number_of_channels() {
    for (kernels, _) in all() {
        for size in [[1, 1, 1, 1], [3, 3, 33, 32], [2, 4, 16, 47]] {
            check::stem(kernels, size).unwrap();
        }
        for channels in [1, 3, 5] {
            check::gather(kernels, channels, false).unwrap();
            check::gather(kernels, channels, true).unwrap();
        }
    }
}

#[test]
#[ignore = "needs a GPU"]
fn adam_and_adamw_with_more_parameters_than_one_launch_takes() {
    let (kernels, _) = all()[0];
    let sizes = Vec::from_iter([1024, 1, 5000].into_iter().chain(1..200));
    for decoupled in [false, true] {
        check::adam(kernels, &sizes, decoupled, true).unwrap();
    }
}
