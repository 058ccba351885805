//! Both passes through a stem and two blocks.

use cuda_kernels::check::noise;
use cuda_kernels::{Part, Statistics, Unit};
use kernels::BatchNorm;
use tch::{Device, Kind, Tensor};

use crate::{GPU, all};

/// The outputs, inputs, kernel size and stride of the stem, of a bottleneck after its projection, and of a basic block.
const UNITS: [[i64; 4]; 7] = [
    [16, 0, 7, 2],
    [32, 16, 1, 2],
    [8, 16, 1, 1],
    [8, 8, 3, 2],
    [32, 8, 1, 1],
    [32, 32, 3, 1],
    [32, 32, 3, 1],
];
const GROUP: i64 = 3;

/// The weight of each convolution, and the weight, bias, running mean and running variance of its BatchNorm.
struct Weights(Vec<[Tensor; 5]>);

impl Weights {
    /// The first `frozen` units get no gradients.
    fn new(channels: i64, frozen: usize, options: (Kind, Device)) -> Self {
        let unit = |(index, [outputs, inputs, side, _]): (usize, [i64; 4])| {
            let (inputs, seed) = (
                if index == 0 { channels } else { inputs },
                1000 * index as u32,
            );
            let weight = noise(&[outputs, side, side, inputs], seed, Kind::BFloat16) / 8.0;
            let [scale, bias, mean] =
                [1, 50, 99].map(|own| noise(&[outputs], seed + own, Kind::Float));
            let variance = mean.square() + 1.0;
            let mut tensors = [
                weight.permute([0, 3, 1, 2]),
                scale * 0.25 + 1.0,
                bias,
                mean,
                variance,
            ]
            .map(|tensor| tensor.to_kind(options.0).to_device(options.1));
            for parameter in &mut tensors[..3] {
                *parameter = parameter.detach().set_requires_grad(index >= frozen);
            }
            tensors
        };
        Self(UNITS.into_iter().enumerate().map(unit).collect())
    }

    fn unit(&self, index: usize) -> Unit<'_> {
        let [weight, scale, bias, running_mean, running_var] = &self.0[index];
        Unit {
            weight,
            stride: UNITS[index][3],
            padding: UNITS[index][2] / 2,
            norm: BatchNorm {
                weight: scale,
                bias,
                running_mean,
                running_var,
                momentum: 0.0,
                epsilon: 1e-5,
            },
        }
    }

    fn parts(&self) -> [Part<'_>; 3] {
        let block = |body: &[usize], last, shortcut: Option<usize>| Part::Block {
            body: body.iter().map(|index| self.unit(*index)).collect(),
            last: self.unit(last),
            shortcut: shortcut.map(|index| self.unit(index)),
        };
        [
            Part::Stem(self.unit(0)),
            block(&[2, 3], 4, Some(1)),
            block(&[5], 6, None),
        ]
    }

    /// Applies the network to one group with plain libtorch.
    fn plain(&self, x: &Tensor, trains: bool, momentum: f64) -> Tensor {
        let apply = |index, x: &Tensor| {
            let Unit {
                weight,
                stride,
                padding,
                norm,
            } = self.unit(index);
            let tensors = [norm.weight, norm.bias, norm.running_mean, norm.running_var];
            let [scale, bias, mean, variance] = tensors.map(Some);
            x.conv2d(weight, None::<Tensor>, stride, padding, 1, 1)
                .batch_norm(scale, bias, mean, variance, trains, momentum, 1e-5, false)
        };
        let x = apply(0, x).relu().max_pool2d(3, 2, 1, 1, false);
        let x = (apply(4, &apply(3, &apply(2, &x).relu()).relu()) + apply(1, &x)).relu();
        (apply(6, &apply(5, &x).relu()) + x).relu()
    }

    /// Returns the gradients of the parameters that have one, and the running statistics.
    fn results(&self) -> Vec<Tensor> {
        let of_unit = |[weight, scale, bias, mean, variance]: &[Tensor; 5]| {
            [
                weight.grad(),
                scale.grad(),
                bias.grad(),
                mean.detach(),
                variance.detach(),
            ]
        };
        self.0
            .iter()
            .flat_map(of_unit)
            .filter(Tensor::defined)
            .collect()
    }
}

fn error(found: &Tensor, expected: &Tensor) -> f64 {
    ((found.to_device(Device::Cpu) - expected).norm() / expected.norm()).double_value(&[])
}

/// `nodes` says after how many parts each autograd node ends.
fn compare(channels: i64, frozen: usize, trains: bool, nodes: &[usize]) {
    let images = noise(&[7, channels, 29, 34], 5, Kind::BFloat16);
    let reference = Weights::new(channels, frozen, (Kind::Double, Device::Cpu));
    let groups = images
        .tensor_split_indices([GROUP], 0)
        .into_iter()
        .zip([1.0, 0.5]);
    let outputs = groups.map(|(group, momentum)| reference.plain(&group, trains, momentum));
    let output = Tensor::cat(&Vec::from_iter(outputs), 0);
    let dy = noise(&output.size(), 6, Kind::BFloat16);
    (&output * &dy).sum(None).backward();
    let expected = Vec::from_iter([output.detach()].into_iter().chain(reference.results()));
    let statistics = match trains {
        true => Statistics::Groups {
            size: GROUP as usize,
            momentum: 1.0,
        },
        false => Statistics::Running,
    };
    for (kernels, kind) in all() {
        let run = || {
            let weights = Weights::new(channels, frozen, (Kind::Float, GPU));
            let (mut x, mut first) = (images.to_kind(Kind::Float).to_device(GPU), 0);
            for end in nodes {
                x = kernels
                    .resnet(&weights.parts()[first..*end], &x, statistics)
                    .unwrap();
                first = *end;
            }
            assert_eq!(x.kind(), kind);
            (&x * dy.to_kind(kind).to_device(GPU))
                .sum(Kind::Float)
                .backward();
            Vec::from_iter([x.detach()].into_iter().chain(weights.results()))
        };
        cuda::configure_cudnn(false, true);
        let (found, again) = (run(), run());
        assert_eq!(found.len(), expected.len());
        // Rounding moves some values across a ReLU or to another maximum, which changes their whole gradient. TF32 rounds
        // as float16 does.
        let tolerance = match kind {
            Kind::Float if std::env::var_os("NVIDIA_TF32_OVERRIDE").is_some() => 1e-4,
            Kind::BFloat16 => 0.35,
            _ => 0.12,
        };
        for (index, ((found, again), expected)) in
            found.iter().zip(&again).zip(&expected).enumerate()
        {
            let error = error(found, expected);
            assert!(
                error < tolerance,
                "{kind:?}: result {index} is off by {error}"
            );
            assert!(
                found.equal(again),
                "{kind:?}: result {index} does not repeat"
            );
        }
    }
}

#[test]
#[ignore = "needs a GPU"]
fn ghost_groups_in_one_node_and_in_several() {
    compare(3, 0, true, &[3]);
    compare(3, 0, true, &[1, 2, 3]);
}

#[test]
#[ignore = "needs a GPU"]
fn running_statistics_and_a_stem_of_five_channels() {
    compare(5, 0, false, &[3]);
}

#[test]
#[ignore = "needs a GPU"]
fn frozen_units_get_no_gradient() {
    compare(1, 1, true, &[3]);
    compare(1, 3, true, &[2, 3]);
}
