//! Compares the warps of the host and the device with each other, and with torchvision's transforms, as recorded by
//! `tests/fixtures/record_warp.py`.

use models::ImageSize;
use models::bands::Bands;
use proptest::prelude::*;
use settings::augment::Augment;
use tch::{Device, Kind, Tensor};

use super::super::affine::Affine;
use super::super::bilinear::warped;
use super::super::geometry::Geometry;
use super::super::part::Region;
use super::super::random::Random;
use super::super::warp::{Resampler, Warp};
use crate::cache::batch_shape;
use crate::finisher::{Finisher, RawBatch};
use crate::{Augmentation, Augmented, Transform};

const RECORDED: &[u8] = include_bytes!("../../../tests/fixtures/warp.bin");
const SOURCE: u32 = 36;
const OUTPUT: u32 = 32;

/// Returns RGB pixels as float32 `[1, 3, height, width]`.
fn levels(pixels: &[u8], size: ImageSize) -> Tensor {
    let image = Tensor::from_slice(pixels).view([1, size.height.into(), size.width.into(), 3]);
    image.permute([0, 3, 1, 2]).to_kind(Kind::Float)
}

/// Returns the levels of a transformed `picture` from the host, and from the device.
fn transformed(picture: &[u8], geometry: &Geometry, from: ImageSize, to: ImageSize) -> [Tensor; 2] {
    let warp = Warp::new(geometry, from, to);
    let warps = Warp::stack([warp].into_iter()).unwrap();
    let resampler = Resampler::new(to, Device::Cpu, Kind::Float).unwrap();
    [
        levels(&warped(picture.to_vec(), &warp, from, to), to),
        resampler.apply(&levels(picture, from), &warps).unwrap(),
    ]
}

/// Returns the mean and the largest absolute difference.
fn differences(one: &Tensor, other: &Tensor) -> [f64; 2] {
    let apart = (one - other).abs();
    [apart.mean(None), apart.max()].map(|value| value.double_value(&[]))
}

#[test]
fn the_host_and_the_device_are_within_a_few_levels_of_torchvision() {
    let (picture, cases) = RECORDED.split_at((3 * SOURCE * SOURCE) as usize);
    let (cases, _) = cases.as_chunks::<{ 48 + (3 * OUTPUT * OUTPUT) as usize }>();
    assert_eq!(cases.len(), 4);
    let (from, to) = (ImageSize::square(SOURCE), ImageSize::square(OUTPUT));
    for case in cases {
        let (words, expected) = case.split_at(48);
        let (words, expected) = (words.as_chunks().0, levels(expected, to));
        let [left, top, width, height, hflip, vflip] =
            std::array::from_fn(|at| u32::from_le_bytes(words[at]));
        let row = |first: usize| std::array::from_fn(|at| f32::from_le_bytes(words[first + at]));
        let geometry = Geometry {
            crop: Region::new([left, top], [width, height]),
            flips: [hflip == 1, vflip == 1],
            affine: Some(Affine([row(6), row(9)])),
        };
        for ours in transformed(picture, &geometry, from, to) {
            let [mean, largest] = differences(&ours, &expected);
            assert!(
                mean < 1.5 && largest < 6.0,
                "{mean} and {largest} levels for {geometry:?}"
            );
        }
    }
}

proptest! {
    #[test]
    fn the_host_only_rounds_what_the_device_computes(
        width in 1_u32..70, height in 1_u32..20, affine_degrees in 0.1..180.0, seed: u64,
    ) {
        let (to, kind) = (ImageSize { width, height }, Augment::Standard);
        let (from, mut random) = (kind.larger(to).unwrap(), Random::of(seed, 1, 0, "noise"));
        let noise = Vec::from_iter((0..3 * from.area()).map(|_| random.below(256) as u8));
        let augmentation = Augmentation { kind, affine_degrees, vflip: 0.5, seed, ..super::PLAIN };
        let [on_host, on_device] = transformed(&noise, &augmentation.geometry(0, from, to), from, to);
        prop_assert!(differences(&on_host, &on_device)[1] < 0.51);
    }
}

#[test]
fn pixels_are_interpolated_around_the_centre_and_the_border_is_repeated() {
    let (image, size) = ([0, 100, 40, 200].map(|grey| [grey; 3]), 2.into());
    for (rows, expected) in [
        ([[1.0, 0.0, 0.0], [0.0, 1.0, 0.0]], [0, 100, 40, 200]),
        ([[0.0, -1.0, 0.0], [1.0, 0.0, 0.0]], [100, 200, 0, 40]),
        ([[1.0, 0.0, 0.25], [0.0, 1.0, 0.5]], [53, 150, 80, 200]),
    ] {
        let geometry = Geometry {
            crop: Region::whole(size),
            flips: [false; 2],
            affine: Some(Affine(rows)),
        };
        let ours = warped(
            image.concat(),
            &Warp::new(&geometry, size, size),
            size,
            size,
        );
        assert_eq!(ours, expected.map(|grey| [grey; 3]).concat());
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
                rows: None,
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
            mean < 0.3 && largest < 0.6,
            "{mean} and {largest} levels for {kind:?}, {bands}"
        );
    }
}
