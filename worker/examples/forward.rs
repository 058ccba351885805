//! Benchmarks the float32 inference pass of a model with random weights on the CPU. `make bench-job` compares it with ONNX
//! Runtime.
//!
//! Each line of standard input starts one pass over the batch, and has the number of images per call. The program answers
//! with the images per second.

use std::error::Error;
use std::time::Instant;

use models::Model;
use tch::{Device, Kind, Tensor};
use worker::model::Network;

fn main() -> Result<(), Box<dyn Error>> {
    kernels::keep_freed_memory();
    let words: Vec<String> = std::env::args().skip(1).collect();
    let [model, batch, size, threads] = &words[..] else {
        return Err("usage: forward MODEL BATCH SIZE THREADS".into());
    };
    let model = Model::named(model).ok_or("unknown model")?;
    let (batch, size): (i64, i64) = (batch.parse()?, size.parse()?);
    tch::set_num_threads(threads.parse()?);
    let network = Network::new(model, size as u32, 1000, Device::Cpu, 1);
    let images = Tensor::randn([batch, size, size, 3], (Kind::Float, Device::Cpu));
    let images = images.permute([0, 3, 1, 2]);
    for line in std::io::stdin().lines() {
        let pieces = images.split(line?.parse()?, 0);
        let began = Instant::now();
        for piece in &pieces {
            let _ = tch::no_grad(|| network.evaluate(0, piece))?;
        }
        println!("{:.2}", batch as f64 / began.elapsed().as_secs_f64());
    }
    Ok(())
}
