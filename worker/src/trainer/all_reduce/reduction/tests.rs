//! Tests that all reduction strategies produce the same gradients.

use settings::training::Convolution;
use std::time::Duration;

use c10d::{Backend, GroupOptions, ProcessGroup, Store};
use tch::Reduction as Mean;

use tch::Device;

use super::*;
use crate::model::Statistics;
use crate::trainer::setup::{DeviceChoice, MicroBatch, Settings, Transform};

const KEY: &str = "the key of a store has 32 bytes or more";
const HOST: &str = "127.0.0.1";
/// The start and length of each rank's shard of one batch. They are uneven on purpose.
const SLICES: [(i64, i64); 2] = [(0, 3), (3, 2)];

pub(in crate::trainer) fn settings() -> Settings {
    Settings {
        objective: Default::default(),
        transform: Transform::squash(32),
        pretrained: None,
        offered_weights: Vec::new(),
        device: DeviceChoice::Cpu,
        seed: 1,
        training: settings::read([]).unwrap(),
        micro_batch: MicroBatch::Auto,
        verify_every: 0,
        collective_timeout: Duration::from_secs(60),
        slice: 3,
        neighbours: 2,
        precision: None,
        selects_model: false,
        known_files: String::new(),
    }
}

/// Returns a narrow ResNet18, whose gradients are still larger than the reducer's first bucket.
fn replica(convolution: Convolution) -> Replica {
    let mut settings = settings();
    settings.training.model = models::Model::TINY;
    settings.training.convolution = convolution;
    Replica::new(&settings, 5, Device::Cpu)
}

/// The mean losses and the gradients of two steps on the same samples.
struct Seen {
    losses: Vec<f64>,
    gradients: Vec<Tensor>,
}

/// Runs two steps on a shard: as one micro-batch if `whole`, otherwise as its first sample and the rest.
fn two_steps(
    mut reduction: Reduction,
    replica: &mut Replica,
    (from, count): (i64, i64),
    whole: bool,
) -> Seen {
    let micro_batches = if whole {
        std::iter::once(0..count).collect()
    } else {
        vec![0..1, 1..count]
    };
    let values = Tensor::arange(5 * 3 * 32 * 32, tch::kind::FLOAT_CPU).sin();
    let images = values.view([5, 3, 32, 32]).narrow(0, from, count);
    let labels = Tensor::from_slice(&[0i64, 1, 2, 3, 4]).narrow(0, from, count);
    let (mut losses, mut gradients) = (Vec::new(), Vec::new());
    for _ in 0..2 {
        let part = reduction.gradients(replica, &micro_batches, |micro_batch| {
            let slice = |tensor: &Tensor| {
                tensor.narrow(0, micro_batch.start, micro_batch.end - micro_batch.start)
            };
            let (images, labels) = (slice(&images), slice(&labels));
            let logits = replica.logits(&images, Statistics::Running, None)?;
            let sum = logits.cross_entropy_loss::<Tensor>(&labels, None, Mean::Sum, -100, 0.0);
            Ok(sum / 5.0)
        });
        let mean = reduction.reduce(&part.unwrap()).unwrap();
        losses.push(mean.wait().unwrap().double_value(&[0]));
        let parameters = replica.optimizer.trained().iter();
        let gradient: Vec<Tensor> = parameters
            .map(|parameter| parameter.grad().contiguous().view(-1))
            .collect();
        gradients.push(Tensor::cat(&gradient, 0));
        replica.optimizer.step(&[1e-3; 6]).unwrap();
    }
    Seen { losses, gradients }
}

type Make = fn(&ProcessGroup, &Replica, GradientCompression) -> Result<Reduction, TrainError>;

fn on_two_ranks(
    make: Make,
    whole: bool,
    compression: GradientCompression,
    convolution: Convolution,
) -> Vec<Seen> {
    let (_server, port) = Store::serve(HOST, KEY).unwrap();
    std::thread::scope(|scope| {
        let rank = |rank: u32| {
            scope.spawn(move || {
                let patience = Duration::from_secs(60);
                let store = Store::connect(HOST, port, KEY, patience, || false).unwrap();
                let options = GroupOptions::new(Backend::Gloo {
                    host: Some(HOST.to_owned()),
                });
                let group = ProcessGroup::new(&store, "test", rank, 2, &options).unwrap();
                let mut replica = replica(convolution);
                let reduction = make(&group, &replica, compression).unwrap();
                two_steps(reduction, &mut replica, SLICES[rank as usize], whole)
            })
        };
        let threads = [rank(0), rank(1)];
        threads.map(|thread| thread.join().unwrap()).into()
    })
}

#[test]
fn all_ways_make_the_same_steps() {
    let alone = two_steps(
        Reduction::Alone,
        &mut replica(Convolution::Auto),
        (0, 5),
        true,
    );
    let ways: [Make; 2] = [Reduction::overlapped, Reduction::flattened];
    let mut all = vec![two_steps(
        Reduction::Alone,
        &mut replica(Convolution::Auto),
        (0, 5),
        false,
    )];
    for make in ways {
        all.extend(on_two_ranks(
            make,
            true,
            GradientCompression::None,
            Convolution::Auto,
        ));
        all.extend(on_two_ranks(
            make,
            false,
            GradientCompression::None,
            Convolution::Auto,
        ));
    }
    for rank in all {
        for (mean, expected) in rank.losses.iter().zip(&alone.losses) {
            assert!((mean - expected).abs() < 1e-4, "{mean} {expected}");
        }
        // Adam's first update amplifies rounding errors in tiny gradients to full steps, so the second step
        // needs a larger tolerance.
        for (step, most) in [(0, 5e-5), (1, 2e-2)] {
            let (found, expected) = (&rank.gradients[step], &alone.gradients[step]);
            let apart = ((found - expected).norm() / expected.norm()).double_value(&[]);
            assert!(apart < most, "step {step}: {apart}");
        }
    }
}

#[test]
fn gradients_that_are_written_into_the_buckets_have_the_bits_of_copied_ones() {
    for compression in [GradientCompression::None, GradientCompression::Bf16] {
        let ways: [Make; 2] = [Reduction::overlapped, Reduction::flattened];
        let [written, copied] =
            ways.map(|make| on_two_ranks(make, true, compression, Convolution::Fused));
        assert_eq!(written[1].gradients, copied[1].gradients);
    }
}

#[test]
fn compression_rounds_the_gradients_alike_on_all_ranks_but_not_the_loss() {
    let alone = two_steps(
        Reduction::Alone,
        &mut replica(Convolution::Auto),
        (0, 5),
        true,
    );
    let ways: [Make; 2] = [Reduction::overlapped, Reduction::flattened];
    for (make, whole) in ways
        .into_iter()
        .flat_map(|make| [(make, true), (make, false)])
    {
        let ranks = on_two_ranks(make, whole, GradientCompression::Bf16, Convolution::Auto);
        assert_eq!(ranks[0].gradients, ranks[1].gradients);
        assert_eq!(ranks[0].losses, ranks[1].losses);
        assert!((ranks[0].losses[0] - alone.losses[0]).abs() < 1e-5);
        let (found, expected) = (&ranks[0].gradients[0], &alone.gradients[0]);
        assert_eq!(*found, found.to_kind(Kind::BFloat16).to_kind(Kind::Float));
        let apart = ((found - expected).norm() / expected.norm()).double_value(&[]);
        assert!(apart < 1.0 / 128.0, "{apart}");
    }
}
