//! The Reducer's gradients are the sum over the ranks, step after step, and it
//! reports the time of each phase.

use std::time::Duration;

use c10d::{Error, Reducer, ReducerOptions};
use tch::{Device, Kind, Tensor};

use crate::ranks::{channels_last, run, zero_grads};

const RATE: f64 = 0.05;
const STEPS: usize = 4;

/// An artificial delay, far longer than the jitter of a step on a loaded machine.
const DELAY: Duration = Duration::from_secs(2);

/// Two convolutions, one of them 1×1, and a bias: enough for several small buckets.
struct Net([Tensor; 3]);

impl Net {
    fn new() -> Self {
        let weight = |sizes: [i64; 4]| {
            let count: i64 = sizes.iter().product();
            let plain = (Tensor::arange(count, (Kind::Float, Device::Cpu)) * 0.7).sin() * 0.3;
            channels_last(&plain.reshape(sizes))
        };
        let leaves = [
            weight([8, 3, 3, 3]),
            weight([16, 8, 1, 1]),
            Tensor::zeros([16], (Kind::Float, Device::Cpu)),
        ];
        Self(leaves.map(|leaf| leaf.set_requires_grad(true)))
    }

    /// Returns the summed loss of `samples`.
    fn loss(&self, samples: &Tensor) -> Tensor {
        let none: Option<&Tensor> = None;
        samples
            .conv2d(&self.0[0], none, [1, 1], [1, 1], [1, 1], 1)
            .relu()
            .conv2d(&self.0[1], Some(&self.0[2]), [1, 1], [0, 0], [1, 1], 1)
            .square()
            .mean_dim(&[1_i64, 2, 3][..], false, Kind::Float)
            .sum(Kind::Float)
    }

    fn descend(&self) {
        tch::no_grad(|| {
            for leaf in &self.0 {
                let _ = leaf.shallow_clone().g_sub_(&(leaf.grad() * RATE));
            }
        });
        zero_grads(&self.0);
    }

    fn flat(&self) -> Vec<f32> {
        let flat = self.0.each_ref().map(|leaf| leaf.detach().reshape([-1]));
        Vec::try_from(Tensor::cat(&flat, 0)).unwrap()
    }
}

fn samples() -> Tensor {
    let plain = (Tensor::arange(6 * 3 * 8 * 8, (Kind::Float, Device::Cpu)) * 0.31).cos();
    channels_last(&plain.reshape([6, 3, 8, 8]))
}

#[test]
fn uneven_ranks_end_where_one_process_with_the_whole_batch_ends() {
    let alone = Net::new();
    for _ in 0..STEPS {
        (alone.loss(&samples()) / 6.0).backward();
        alone.descend();
    }
    let expected = alone.flat();
    assert_ne!(expected, Net::new().flat());

    for gradient_as_bucket_view in [true, false] {
        // Tiny buckets, so that there are several.
        let options = ReducerOptions {
            first_bucket_bytes: 64,
            bucket_bytes: 256,
            gradient_as_bucket_view,
            compresses: false,
        };
        let trained = run(2, |group| {
            let net = Net::new();
            let mut reducer = Reducer::new(&net.0, &group, options).unwrap();
            let (start, count) = [(0, 2), (2, 4)][group.rank() as usize];
            for _ in 0..STEPS {
                reducer.prepare_for_forward().unwrap();
                // The losses of the ranks sum to the mean over the global batch.
                let loss = net.loss(&samples().narrow(0, start, count)) / 6.0;
                reducer.backward(&loss).unwrap();
                // Otherwise each step would pay for copies between the two layouts.
                for leaf in &net.0 {
                    assert_eq!(leaf.grad().stride(), leaf.stride());
                }
                net.descend();
            }
            net.flat()
        });
        assert_eq!(trained[0], trained[1], "the ranks differ");
        let worst = trained[0].iter().zip(&expected).map(|(a, b)| (a - b).abs());
        let worst = worst.fold(0.0, f32::max);
        assert!(
            worst < 1e-6,
            "off by {worst}, views: {gradient_as_bucket_view}"
        );
    }
}

#[test]
fn the_rank_that_waits_sees_it_in_its_timings() {
    let waits = run(2, |group| {
        let net = Net::new();
        let mut reducer = Reducer::new(&net.0, &group, ReducerOptions::default()).unwrap();
        assert_eq!(reducer.last_timings().unwrap(), None);
        let mut last = None;
        // Run more than ten steps, because c10d always times the first ten.
        for step in 0..13 {
            reducer.prepare_for_forward().unwrap();
            let loss = net.loss(&samples());
            if group.rank() == 1 && step == 12 {
                std::thread::sleep(DELAY);
            }
            reducer.backward(&loss).unwrap();
            last = reducer.last_timings().unwrap();
            zero_grads(&net.0);
        }
        last.unwrap()
    });
    assert!(waits[1].forward >= DELAY, "{waits:?}");
    for shorter in [waits[1].allreduce_wait, waits[0].backward_compute] {
        assert!(shorter < waits[0].allreduce_wait, "{waits:?}");
    }
}

#[test]
fn ranks_with_different_parameters_are_told_so() {
    let errors = run(2, |group| {
        let size = [3, 4][group.rank() as usize];
        let leaf = Tensor::zeros([size], (Kind::Float, Device::Cpu)).set_requires_grad(true);
        Reducer::new(&[leaf], &group, ReducerOptions::default()).err()
    });
    // All ranks are compared with rank 0.
    assert!(
        matches!(&errors[1], Some(Error::Failed { .. })),
        "{errors:?}"
    );
}
