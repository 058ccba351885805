//! Benchmarks one rank's training step on random images: only forward, backward and optimizer update.
//! It gives an upper bound on a device's training throughput, and is a good target for profiling.
//!
//! With 0 steps, each line of standard input starts one step. `make bench-step` uses that to take turns with timm.

use std::error::Error;
use std::process::ExitCode;
use std::time::Instant;

use cuda::Cuda;
use models::{ImageSize, InputShape};
use settings::training::Training;
use tch::{Device, Kind, Reduction, Tensor};
use worker::model::{Network, Statistics};
use worker::trainer::optimizer::Optimizer;

const CLASSES: i64 = 102;
const RATE: f64 = 1e-5;

fn main() -> ExitCode {
    kernels::keep_freed_memory();
    let words: Vec<String> = std::env::args().skip(1).collect();
    let numbers = [0, 2, 3].map(|at| words.get(at)?.parse::<i64>().ok());
    let ([Some(batch), Some(threads), Some(steps)], Some(size), device) = (
        numbers,
        words.get(1).and_then(|size| size.parse().ok()),
        words.get(4).map_or("cpu", String::as_str),
    ) else {
        eprintln!(
            "usage: step BATCH SIDE|HxW THREADS STEPS [cpu|cuda] [bf16|fp32] [MODEL] [auto|direct|fused]"
        );
        return ExitCode::from(2);
    };
    tch::set_num_threads(threads as i32);
    let fp32 = words.get(5).is_some_and(|word| word == "fp32");
    let kind = if fp32 { Kind::Float } else { Kind::BFloat16 };
    let run = |device| measure(&training(&words)?, batch, size, steps, device, kind);
    match chosen(device).and_then(run) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}

/// Returns the settings for AdamW, and for the model and the convolution that `words` name.
fn training(words: &[String]) -> Result<Training, Box<dyn Error>> {
    let named = ["model", "convolution"]
        .into_iter()
        .zip(words.iter().skip(6).map(String::as_str));
    let values = named.chain([("optimizer", "adamw"), ("weight-decay", "0.05")]);
    Ok(settings::read(
        values.map(|(key, value)| (key.to_owned(), value.to_owned())),
    )?)
}

fn chosen(name: &str) -> Result<Device, Box<dyn Error>> {
    match name {
        "cpu" => Ok(Device::Cpu),
        "cuda" => match cuda::load()? {
            Cuda::Ready { .. } => Ok(Device::Cuda(0)),
            Cuda::Absent { reason } | Cuda::Unusable { reason } => {
                Err(format!("no usable GPU: {reason}").into())
            }
        },
        other => Err(format!("`{other}` is neither cpu nor cuda").into()),
    }
}

fn measure(
    training: &Training,
    batch: i64,
    size: ImageSize,
    steps: i64,
    device: Device,
    kind: Kind,
) -> Result<(), Box<dyn Error>> {
    tch::manual_seed(1);
    let input = InputShape { channels: 3, size };
    let model = Network::new(training.model, input, CLASSES as usize, device, 1)
        .with_convolution(training.convolution);
    let rates = vec![RATE; training.model.groups().len()];
    let mut optimizer = Optimizer::new(model.parameters(), training);
    let [height, width] = size.sides().map(i64::from);
    let images = Tensor::randn([batch, height, width, 3], (Kind::Float, device));
    let images = images.permute([0, 3, 1, 2]).to_kind(kind);
    let labels = Tensor::randint(CLASSES, [batch], (Kind::Int64, device));
    let turns: Box<dyn Iterator<Item = ()>> = match steps {
        0 => Box::new(std::io::stdin().lines().map_while(Result::ok).map(drop)),
        _ => Box::new((0..steps).map(drop)),
    };
    for () in turns {
        let began = Instant::now();
        optimizer.clear_grad()?;
        let forward = || model.forward(&images, Statistics::Batch);
        let logits = match kind {
            Kind::Float => forward()?,
            _ => kernels::autocast_bf16(device, forward)??,
        };
        let loss = logits.cross_entropy_loss::<Tensor>(&labels, None, Reduction::Mean, -100, 0.0);
        let forward = began.elapsed().as_secs_f64();
        loss.backward();
        let backward = began.elapsed().as_secs_f64() - forward;
        optimizer.step(&rates)?;
        // Reading a parameter synchronizes with the GPU.
        let _ = model.parameters()[0]
            .tensor
            .sum(Kind::Float)
            .double_value(&[]);
        let whole = began.elapsed().as_secs_f64();
        print!("{:.2} images/s", batch as f64 / whole);
        if device == Device::Cpu {
            let update = whole - forward - backward;
            print!(": forward {forward:.3} s, backward {backward:.3} s, update {update:.3} s");
        }
        println!(", loss {:.5}", loss.double_value(&[]));
    }
    Ok(())
}
