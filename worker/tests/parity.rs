//! Compares the network and its optimizer with PyTorch and torchvision, on weights that both sides generate
//! by the same formula (`fixtures/record_parity.py`).
//!
//! The reference is float64, while this side is float32, channels_last and fused. PyTorch's own float32
//! differs from the reference by 1e-6 in logits, 9e-6 in gradients and 1e-5 in the losses after updates. The
//! tolerances are five to ten times that. Small updates of weights near 1 lose up to 4e-3 of their size to
//! float32 rounding.
//!
//! `DEVICE=cuda` runs the tests on a GPU, and `TOLERANCE` sets a lower limit for all tolerances.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

#[path = "parity/families.rs"]
mod families;
#[path = "parity/fused.rs"]
mod fused;
#[path = "parity/recipes.rs"]
mod recipes;

use std::collections::BTreeMap;

use cuda::Cuda;
use models::Model;
use serde::Deserialize;
use settings::training::Convolution;
use tch::{Device, Kind, Reduction, Tensor};
use worker::model::{Network, Parameter, Statistics};
use worker::trainer::optimizer::{Optimizer, StepError};

#[derive(Deserialize)]
struct Recording {
    state_dict: Vec<(String, Vec<i64>)>,
    labels: Vec<i64>,
    lrs: Vec<f64>,
    evaluated: Vec<f64>,
    trained: Vec<f64>,
    losses: Vec<f64>,
    parameters: BTreeMap<String, Expected>,
    statistics: BTreeMap<String, Statistic>,
    batches_tracked: i64,
    decayed_adam: DecayedAdam,
}

#[derive(Deserialize)]
struct Expected {
    picked: Vec<i64>,
    gradient_norm: f64,
    gradient: Vec<f64>,
    moved_norm: f64,
    moved: Vec<f64>,
}

#[derive(Deserialize)]
struct Statistic {
    norm: f64,
    first: Vec<f64>,
}

#[derive(Deserialize)]
struct DecayedAdam {
    after: Vec<f64>,
}

/// Returns the device that the `DEVICE` environment variable selects.
fn device() -> Device {
    match std::env::var("DEVICE").as_deref() {
        Ok("cuda") => {
            let found = cuda::load().unwrap();
            assert!(matches!(found, Cuda::Ready { .. }), "{found:?}");
            Device::Cuda(0)
        }
        _ => Device::Cpu,
    }
}

fn recording() -> Recording {
    serde_json::from_str(include_str!("fixtures/parity.json")).unwrap()
}

fn fnv1a(text: &str) -> u32 {
    let mix = |hash: u32, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193);
    text.bytes().fold(0x811c_9dc5, mix)
}

/// Returns pseudo-random values in `[-1, 1)`: the FNV-1a hash of `name`, mixed with the index by
/// MurmurHash3's finalizer.
fn unit(name: &str, count: i64) -> impl Iterator<Item = f64> {
    let seed = fnv1a(name);
    (0..count as u32).map(move |index| {
        let mut x = index.wrapping_mul(0x9e37_79b1).wrapping_add(seed);
        x = (x ^ (x >> 16)).wrapping_mul(0x85eb_ca6b);
        x = (x ^ (x >> 13)).wrapping_mul(0xc2b2_ae35);
        x ^= x >> 16;
        f64::from(x >> 8) / f64::from(1 << 23) - 1.0
    })
}

fn base_and_scale(name: &str, shape: &[i64]) -> (f64, f64) {
    match shape {
        [output, _, height, width] => (0.0, (6.0 / (output * height * width) as f64).sqrt()),
        _ if name.starts_with("fc.") => (0.0, 1.0 / 512f64.sqrt()),
        _ if name.ends_with("running_var") || name.ends_with("weight") => (1.0, 0.25),
        _ => (0.0, 0.25),
    }
}

fn fill(name: &str, shape: &[i64], (base, scale): (f64, f64)) -> Tensor {
    let values = unit(name, shape.iter().product()).map(|value| (value * scale + base) as f32);
    let tensor = Tensor::from_slice(&values.collect::<Vec<_>>()).reshape(shape);
    tensor.to_device(device())
}

/// Returns a network of ten classes with generated weights. `rule` gives the offset and scale of each tensor.
fn filled(model: Model, size: u32, rule: impl Fn(&str, &[i64]) -> (f64, f64)) -> Network {
    let network = Network::new(model, size, 10, device(), 0);
    for (name, mut tensor) in network.state() {
        if tensor.kind() == Kind::Float {
            let shape = tensor.size();
            tensor.copy_(&fill(&name, &shape, rule(&name, &shape)));
        }
    }
    network
}

fn network(model: Model) -> Network {
    filled(model, 64, base_and_scale)
}

/// Returns generated images in the channels_last format.
fn images_of(seed: &str, count: i64, size: i64) -> Tensor {
    let rows = fill(seed, &[count, 3, size, size], (0.0, 2.0)).permute([0, 2, 3, 1]);
    rows.contiguous().permute([0, 3, 1, 2])
}

fn images() -> Tensor {
    images_of("pictures", 4, 64)
}

fn evaluate(model: &Network, images: &Tensor) -> Vec<f64> {
    let logits = tch::no_grad(|| model.forward(images, Statistics::Running));
    numbers(&logits.unwrap())
}

fn l2_norm(tensor: &Tensor) -> f64 {
    tensor.to_kind(Kind::Double).norm().double_value(&[])
}

/// Runs a training pass in both directions, and returns the logits and the loss.
fn train(model: &Network, images: &Tensor, labels: &[i64]) -> (Vec<f64>, f64) {
    let logits = model.forward(images, Statistics::Batch).unwrap();
    model.count_batch(0);
    let labels = Tensor::from_slice(labels).to_device(device());
    let loss = logits.cross_entropy_loss::<Tensor>(&labels, None, Reduction::Mean, -100, 0.0);
    loss.backward();
    (numbers(&logits), loss.double_value(&[]))
}

fn numbers(tensor: &Tensor) -> Vec<f64> {
    let tensor = tensor.detach().to_device(Device::Cpu);
    Vec::try_from(tensor.to_kind(Kind::Double).reshape([-1])).unwrap()
}

fn picked(tensor: &Tensor, places: &[i64]) -> Vec<f64> {
    let places = Tensor::from_slice(places).to_device(tensor.device());
    numbers(&tensor.take(&places))
}

/// Asserts that `actual` is within `tolerance` of `expected`, relative to the largest absolute expected
/// value.
#[track_caller]
fn assert_near(what: &str, actual: &[f64], expected: &[f64], tolerance: f64) {
    let least = std::env::var("TOLERANCE").map_or(0.0, |least| least.parse().unwrap());
    let tolerance = f64::max(tolerance, least);
    assert_eq!(actual.len(), expected.len(), "{what}");
    let scale = expected.iter().copied().map(f64::abs).fold(0.0, f64::max);
    for (actual, expected) in actual.iter().zip(expected) {
        let off = (actual - expected).abs() / scale;
        assert!(
            off <= tolerance,
            "{what}: {actual} instead of {expected}, off by {off:e}"
        );
    }
}

/// Returns the model's BatchNorm buffers.
fn buffers(model: &Network) -> Vec<(String, Tensor)> {
    let mut state = model.state();
    state.retain(|(name, _)| {
        let suffixes = [".running_mean", ".running_var", ".num_batches_tracked"];
        suffixes.iter().any(|suffix| name.ends_with(suffix))
    });
    state
}

#[test]
fn the_state_dict_is_torchvisions() {
    let expected = recording().state_dict;
    let model = Network::new(Model::RESNET18, 64, 10, device(), 0);
    let ours = Vec::from_iter(model.state().into_iter().map(|(name, t)| (name, t.size())));
    assert_eq!(ours, expected);
    let trained = model.parameters().iter().map(|p| &p.name);
    let buffers = buffers(&model);
    let mut parts = Vec::from_iter(trained.chain(buffers.iter().map(|(name, _)| name)));
    let mut whole: Vec<_> = expected.iter().map(|(name, _)| name).collect();
    parts.sort();
    whole.sort();
    assert_eq!(parts, whole);
}

#[test]
fn logits_gradients_statistics_and_three_steps_match() {
    three_steps_match(Convolution::Direct, 1e-4);
    // Winograd's rounding errors are several times larger, and Adam amplifies them.
    three_steps_match(Convolution::Auto, 1e-3);
    three_steps_match(Convolution::Fused, 1e-3);
}

fn three_steps_match(convolution: Convolution, later_losses: f64) {
    let recording = recording();
    let model = network(Model::RESNET18).with_convolution(convolution);
    let evaluated = evaluate(&model, &images());
    assert_near("evaluation", &evaluated, &recording.evaluated, 1e-5);

    let before = Vec::from_iter(model.parameters().iter().map(|p| p.tensor.detach().copy()));
    let mut adam = Optimizer::new(model.parameters(), &settings::read([]).unwrap());
    for (step, &expected) in recording.losses.iter().enumerate() {
        adam.zero_grad().unwrap();
        let (logits, loss) = train(&model, &images(), &recording.labels);
        let tolerance = [1e-5, later_losses, later_losses][step];
        assert_near(&format!("loss {step}"), &[loss], &[expected], tolerance);
        if step == 0 {
            assert_near("training", &logits, &recording.trained, 1e-5);
            gradients_and_statistics_match(&model, &recording);
        }
        adam.step(&recording.lrs).unwrap();
    }
    for (Parameter { name, tensor, .. }, before) in model.parameters().iter().zip(before) {
        let expected = &recording.parameters[name];
        let moved = tensor.detach().to_kind(Kind::Double) - before.to_kind(Kind::Double);
        assert_near(name, &[l2_norm(&moved)], &[expected.moved_norm], 2e-3);
        let values = picked(&moved, &expected.picked);
        assert_near(name, &values, &expected.moved, 1e-2);
    }
    let mut counters = buffers(&model);
    counters.retain(|(_, tensor)| tensor.kind() == Kind::Int64);
    let counts = Vec::from_iter(counters.iter().map(|(_, tensor)| tensor.int64_value(&[])));
    assert_eq!(counts, vec![recording.batches_tracked; 20]);
}

fn gradients_and_statistics_match(model: &Network, recording: &Recording) {
    for Parameter { name, tensor, .. } in model.parameters() {
        let (gradient, expected) = (tensor.grad(), &recording.parameters[name]);
        assert_near(name, &[l2_norm(&gradient)], &[expected.gradient_norm], 5e-5);
        let values = picked(&gradient, &expected.picked);
        assert_near(name, &values, &expected.gradient, 1e-3);
        // DDP's bucket views have the parameter's strides, so a gradient with other strides costs a copy.
        assert_eq!(gradient.stride(), tensor.stride(), "{name}");
    }
    let state: BTreeMap<_, _> = model.state().into_iter().collect();
    for (name, expected) in &recording.statistics {
        assert_near(name, &[l2_norm(&state[name])], &[expected.norm], 1e-5);
        let values = numbers(&state[name].narrow(0, 0, 2));
        assert_near(name, &values, &expected.first, 1e-5);
    }
}

#[test]
fn running_statistics_hold_still_unless_batches_move_them() {
    let model = Network::new(Model::RESNET18, 64, 3, device(), 0);
    let copies = || Vec::from_iter(buffers(&model).iter().map(|(_, tensor)| tensor.copy()));
    let before = copies();
    let logits = model.forward(&images(), Statistics::Running).unwrap();
    logits.sum(Kind::Float).backward();
    assert_eq!(copies(), before);
    assert!(model.parameters().iter().all(|p| p.tensor.grad().defined()));
}

/// Frozen BatchNorm and bf16 each use their own kernels, so both are compared with fp32 on the CPU.
#[test]
fn frozen_statistics_and_bf16_give_what_the_cpu_gives() {
    let ours = (network(Model::RESNET18), device());
    let mut on_cpu = Network::new(Model::RESNET18, 64, 10, Device::Cpu, 0);
    on_cpu.load(ours.0.state()).unwrap();
    let results = |(model, device): &(Network, Device), bf16: bool| {
        // Use two small images, because some CPUs are slow in bf16.
        let images = images().narrow(0, 0, 2).narrow(2, 0, 32).narrow(3, 0, 32);
        let images = images.to_device(*device);
        let forward = || model.forward(&images, Statistics::Running).unwrap();
        let logits = if bf16 {
            kernels::autocast_bf16(*device, forward).unwrap()
        } else {
            forward()
        };
        let loss = logits.to_kind(Kind::Float).square().sum(Kind::Float);
        loss.backward();
        let mut parameters = model.parameters().iter();
        let last = parameters.find(|p| p.name == "fc.weight").unwrap();
        let gradient = numbers(&last.tensor.grad());
        let _ = last.tensor.grad().zero_();
        (numbers(&logits), gradient)
    };
    let (logits, gradient) = results(&(on_cpu, Device::Cpu), false);
    // bf16 has 8 bits of precision, so each operation has a relative error of up to 4e-3.
    for (bf16, tolerance) in [(false, 1e-4), (true, 6e-2)] {
        let (actual, actual_gradient) = results(&ours, bf16);
        let what = format!("bf16: {bf16}");
        assert_near(&what, &actual, &logits, tolerance);
        assert_near(&what, &actual_gradient, &gradient, tolerance);
    }
}

/// Returns the small parameter that `decayed_adam` in the fixture's script optimizes.
fn small_parameter() -> Parameter {
    let tensor = Tensor::from_slice(&[0.5f32, -1.0, 2.0, 0.0, -0.25]).to_device(device());
    Parameter {
        name: "small".to_owned(),
        tensor: tensor.set_requires_grad(true),
        group: 0,
        role: models::Role::Weight,
    }
}

fn back_propagate(parameter: &Parameter, step: usize) {
    let direction = Tensor::from_slice(&[0.1f32, -0.2, 0.0, 1e-6, 3.0]).to_device(device());
    let direction = direction * step as f64;
    (&parameter.tensor * direction).sum(Kind::Float).backward();
}

#[test]
fn weight_decay_matches_and_a_restored_optimizer_goes_on_alike() {
    let expected = recording().decayed_adam.after;
    let lrs = [0.1, 9.0, 9.0, 9.0, 9.0, 9.0];
    let parameters = [small_parameter()];
    let decay = [("weight-decay".to_owned(), "0.3".to_owned())];
    let settings = settings::read(decay).unwrap();
    let mut adam = Optimizer::new(&parameters, &settings);
    assert!(matches!(adam.step(&lrs), Err(StepError::NoGradient { name }) if name == "small"));
    for step in 1..=3 {
        if step == 3 {
            let restored = Optimizer::new(&parameters, &settings);
            for ((name, mut to), (from_name, from)) in
                restored.state().into_iter().zip(adam.state())
            {
                assert_eq!(name, from_name);
                to.copy_(&from);
            }
            adam = restored;
        }
        adam.zero_grad().unwrap();
        back_propagate(&parameters[0], step);
        adam.step(&lrs).unwrap();
    }
    assert_near("decayed", &numbers(&parameters[0].tensor), &expected, 1e-6);
}

#[test]
fn a_rate_of_zero_moves_nothing() {
    let parameters = [small_parameter()];
    let before = parameters[0].tensor.detach().copy();
    let mut adam = Optimizer::new(&parameters, &settings::read([]).unwrap());
    back_propagate(&parameters[0], 1);
    adam.step(&[0.0]).unwrap();
    assert_eq!(parameters[0].tensor.detach(), before);
}
