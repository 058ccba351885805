//! Prints the time that the comparison of one image with a profile takes. Each image counts with its fastest of several
//! rounds, so that other programs do not disturb the result.

use std::error::Error;
use std::hint::black_box;
use std::time::{Duration, Instant};

use models::ImageSize;
use models::preprocessing::Preprocessing;
use raster::levels::layers;
use raster::profile::{Observation, Profile, differences};

const ROUNDS: usize = 5;

fn main() -> Result<(), Box<dyn Error>> {
    let arguments = Vec::from_iter(std::env::args().skip(1));
    let [bands, range, paths @ ..] = &arguments[..] else {
        return Err("usage: check_time BANDS RANGE FILE...".into());
    };
    let settings = Preprocessing {
        bands: bands.parse()?,
        intensity_range: range.parse()?,
        ..Preprocessing::TORCHVISION
    };
    let mut observers = Vec::new();
    for path in paths {
        let file = std::fs::read(path)?;
        let raster =
            raster::read(&file, &settings)?.ok_or("takes TIFF, DICOM, PNG and .npy files")?;
        let settings = settings.at(ImageSize::new(raster.height, raster.width));
        let pixels = layers(&raster, &settings)?.concat();
        observers.push(move || Observation::of_raster(&file, &raster, &pixels, &settings));
    }
    let profile = Profile::of(&Vec::from_iter(observers.iter().map(|observe| observe())));
    let mut total = Duration::ZERO;
    for observe in &observers {
        let round = |_| {
            let start = Instant::now();
            black_box(differences(&observe(), profile.as_ref(), &settings));
            start.elapsed()
        };
        total += (0..ROUNDS).map(round).min().unwrap_or_default();
    }
    println!("{:?} per image", total / observers.len().max(1) as u32);
    Ok(())
}
