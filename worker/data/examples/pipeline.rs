//! Benchmarks the input pipeline with `--augment standard` at 224 px, for `make bench-input`. It loads each image
//! of a folder of classes once per epoch, and prints the CPU seconds and the wall seconds of each epoch.

use std::error::Error;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rustix::fs::{MemfdFlags, memfd_create};
use rustix::time::{ClockId, clock_gettime};
use settings::augment::Augment;
use tch::{Device, Kind};
use worker_data::{
    Augmentation, Augmented, Cache, DataError, Labels, Loader, Manifest, OnDemand, Transform,
};

#[derive(Debug)]
struct Local;

impl OnDemand for Local {
    fn fetch(&self, _: &[u32]) -> Result<(), DataError> {
        Ok(())
    }

    fn decoded(&self, decoded: protocol::Decoded) {
        assert_eq!(decoded.bad, []);
    }
}

fn main() -> Result<(), Box<dyn Error>> {
    kernels::keep_freed_memory();
    let [_, folder, threads, cache_mib, epochs, draft] = &Vec::from_iter(std::env::args())[..]
    else {
        return Err("usage: pipeline FOLDER THREADS CACHE_MIB EPOCHS JPEG_DRAFT".into());
    };
    let manifest = Arc::new(Manifest::scan(folder.as_ref(), None)?);
    let samples = Vec::from_iter(0..manifest.files.len() as u32);
    let file = std::fs::File::from(memfd_create("cache", MemfdFlags::CLOEXEC)?);
    file.set_len(cache_mib.parse::<u64>()? << 20)?;
    let kind = Augment::Standard;
    let mut transform = Transform {
        larger: kind.larger(224.into()),
        ..Transform::squash(224)
    };
    transform.preprocessing.jpeg_draft = draft.parse()?;
    let cache = Cache::open(file, "", &[], manifest, transform, Box::new(Local));
    let cpu = || Duration::try_from(clock_gettime(ClockId::ProcessCPUTime));
    for epoch in 1..=epochs.parse()? {
        let began = (cpu()?, Instant::now());
        let augmentation = Augmentation {
            kind,
            crop_scale: 0.08,
            hflip: 0.5,
            epoch,
            ..Augmentation::NONE
        };
        let cache = cache.share(threads.parse()?);
        let images = Augmented::new(cache, augmentation, 0, 2);
        let labels = Labels::Classes(vec![0; samples.len()].into());
        let batches = samples.chunks(32).map(Vec::from).collect();
        for batch in Loader::new(images, labels, batches, Device::Cpu, Kind::Float)? {
            batch?;
        }
        let (cpu, wall) = (cpu()? - began.0, began.1.elapsed());
        println!("{} {}", cpu.as_secs_f64(), wall.as_secs_f64());
    }
    Ok(())
}
