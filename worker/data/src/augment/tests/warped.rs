//! Compares the crops, flips and affine transforms of the device with torchvision's, as recorded by
//! `tests/fixtures/record_warp.py`, and with those of the host.

use models::ImageSize;
use models::bands::Bands;
use settings::augment::Augment;
use tch::{Device, Kind, Tensor};

use super::super::affine::Affine;
use super::super::geometry::Geometry;
use super::super::part::Region;
use super::super::warp::{Resampler, Warp};
use crate::cache::batch_shape;
use crate::finisher::{Finisher, RawBatch};
use crate::{Augmentation, Augmented, Transform};

const RECORDED: &[u8] = include_bytes!("../../../tests/fixtures/warp.bin");
const SOURCE: u32 = 36;
const OUTPUT: u32 = 32;

/// Returns the pixels of a square as float32 `[1, 3, side, side]`.
fn levels(pixels: &[u8], side: u32) -> Tensor {
    let image = Tensor::from_slice(pixels).view([1, side.into(), side.into(), 3]);
    image.permute([0, 3, 1, 2]).to_kind(Kind::Float)
}

/// Returns the mean and the largest absolute difference.
fn differences(one: &Tensor, other: &Tensor) -> [f64; 2] {
    let apart = (one - other).abs();
    [apart.mean(None), apart.max()].map(|value| value.double_value(&[]))
}

#[test]
fn the_device_is_within_a_few_levels_of_torchvision_and_the_host_within_one() {
    let (picture, cases) = RECORDED.split_at((3 * SOURCE * SOURCE) as usize);
    let cases = cases.chunks_exact(48 + (3 * OUTPUT * OUTPUT) as usize);
    assert_eq!(cases.len(), 4);
    let (from, to) = (ImageSize::square(SOURCE), ImageSize::square(OUTPUT));
    for case in cases {
        let (words, expected) = case.split_at(48);
        let (words, expected) = (words.as_chunks().0, levels(expected, OUTPUT));
        let [left, top, width, height, hflip, vflip] =
            std::array::from_fn(|at| u32::from_le_bytes(words[at]));
        let row = |first: usize| std::array::from_fn(|at| f32::from_le_bytes(words[first + at]));
        let geometry = Geometry {
            crop: Region::new([left, top], [width, height]),
            flips: [hflip == 1, vflip == 1],
            affine: Some(Affine([row(6), row(9)])),
        };
        let on_host = levels(&geometry.apply(picture.to_vec(), from, to), OUTPUT);
        assert!(differences(&on_host, &expected)[1] <= 1.0, "{geometry:?}");

        let warps = Warp::stack([Warp::new(&geometry, from, to)].into_iter()).unwrap();
        let resampler = Resampler::new(to, Device::Cpu, Kind::Float).unwrap();
        let on_device = resampler.apply(&levels(picture, SOURCE), &warps).unwrap();
        let [mean, largest] = differences(&on_device, &expected);
        assert!(
            mean < 1.5 && largest < 6.0,
            "{mean} and {largest} levels for {geometry:?}"
        );
    }
}

/// Returns an image of long waves, which differ between its channels and its layers.
fn waves(transform: Transform, size: ImageSize) -> Vec<u8> {
    let level = |at: usize| {
        let (pixel, width) = (at / 3 % size.area(), size.width as usize);
        let phase = (at % 3 + 3 * (at / 3 / size.area())) as f32;
        let angle = 0.11 * (pixel % width) as f32 + 0.07 * (pixel / width) as f32 + phase;
        (128.0 + 100.0 * angle.sin()) as u8
    };
    (0..transform.preprocessing.bytes_at(size))
        .map(level)
        .collect()
}

#[test]
fn the_device_applies_the_draws_of_the_host_to_rectangles_and_layers() {
    let size = ImageSize {
        width: 70,
        height: 42,
    };
    for (kind, bands) in [
        (Augment::Flip, "rgb"),
        (Augment::Standard, "rgb"),
        (Augment::Standard, "1,2,3,4,5"),
    ] {
        let mut transform = Transform {
            larger: kind.larger(size),
            ..Transform::squash(1)
        };
        transform.preprocessing.image_size = size;
        transform.preprocessing.bands = bands.parse::<Bands>().unwrap();
        let augmentation = Augmentation {
            kind,
            crop_scale: 0.3,
            affine_degrees: 20.0,
            vflip: 0.5,
            ..super::PLAIN
        };
        let cache = crate::cache::tests::noise(8, 0, transform);
        let host = Augmented::new(cache, augmentation, 0, 1);
        let (samples, source) = (
            Vec::from_iter(0..8),
            waves(transform, augmentation.source(transform)),
        );
        let finished = |images: Augmented, pixels: Vec<u8>| {
            let shape = batch_shape(
                samples.len(),
                &transform.preprocessing,
                images.loaded_size(),
            );
            let raw = RawBatch {
                samples: samples.clone(),
                pixels: Tensor::from_slice(&pixels).view(shape),
                labels: Tensor::new(),
                warps: images.warps(&samples).unwrap(),
            };
            let mut finisher = Finisher::new(images, Device::Cpu, Kind::Float).unwrap();
            finisher.apply(raw).unwrap().images
        };
        let on_device = finished(host.clone().on_device(), source.repeat(samples.len()));
        let augmented = samples
            .iter()
            .flat_map(|sample| augmentation.apply(transform, *sample, source.clone()));
        let on_host = finished(host, augmented.collect());
        assert_eq!(
            (on_device.size(), on_device.stride()),
            (on_host.size(), on_host.stride())
        );
        // The standard deviations are about 57 levels.
        let [mean, largest] = differences(&on_device, &on_host).map(|apart| 57.0 * apart);
        assert!(
            mean < 1.0 && largest < 6.0,
            "{mean} and {largest} levels for {kind:?}, {bands}"
        );
    }
}
