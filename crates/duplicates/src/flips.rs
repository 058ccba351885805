//! Finds the classes whose images are each other's mirror images, from their signatures alone.
//!
//! A nearest-centroid classifier on thumbnails is weak, so a pair is only a suspicion until a model confuses it.

use std::collections::BTreeMap;
use std::f32::consts::TAU;
use std::iter::zip;

use protocol::signature::{Flip, FlippedClasses, SIDE, Signature};
use rayon::prelude::*;

use crate::compare::{Orientation, Plane};
use crate::contrast::{MIN_IMAGES, Side, reversal};

/// The most images of a class that are examined, and the most classes, which are the largest.
const PER_CLASS: usize = 64;
const MAX_CLASSES: usize = 1000;
/// The number of directions in a histogram of gradients.
const DIRECTIONS: usize = 16;

/// A way to describe a thumbnail.
struct Descriptor {
    describe: fn(&Plane) -> Vec<f32>,
    /// Turns the description of an image into that of the flipped image.
    flip: fn(&[f32], Flip) -> Vec<f32>,
    /// The share of the gap between two classes that a flip must reverse.
    threshold: f64,
}

/// The first suits objects that are always in one place. The second ignores their place, and so has more
/// coincidences.
const DESCRIPTORS: [Descriptor; 2] = [
    Descriptor {
        describe: gradients,
        flip: flip_gradients,
        threshold: 0.6,
    },
    Descriptor {
        describe: histogram,
        flip: flip_histogram,
        threshold: 0.75,
    },
];

/// Returns the mirrored classes among the images that have a signature. `labels` has the class of each image.
pub fn flipped_classes(signatures: &[Option<Signature>], labels: &[u32]) -> Vec<FlippedClasses> {
    let classes = by_class(signatures, labels);
    let mut found = Vec::new();
    for descriptor in DESCRIPTORS {
        let described = |(_, images): &(u32, Vec<&Signature>)| {
            let planes = (images.iter()).map(|image| Plane::new(image, Orientation::default()));
            Class::new(
                planes
                    .map(|plane| unit((descriptor.describe)(&plane)))
                    .collect(),
            )
        };
        let plain: Vec<_> = classes.par_iter().map(described).collect();
        for flip in [Flip::Horizontal, Flip::Vertical] {
            let flipped = |class: &Class| {
                let images = class.images.iter();
                Class::new(images.map(|image| (descriptor.flip)(image, flip)).collect())
            };
            let flipped: Vec<_> = plain.par_iter().map(flipped).collect();
            for pair in pairs(&plain, &flipped, descriptor.threshold) {
                let classes = pair.map(|class| classes[class].0);
                found.push(FlippedClasses { flip, classes });
            }
        }
    }
    found.sort_unstable();
    found.dedup();
    found
}

/// Returns evenly spaced images of each class that has enough, in the order of the classes.
fn by_class<'a>(
    signatures: &'a [Option<Signature>],
    labels: &[u32],
) -> Vec<(u32, Vec<&'a Signature>)> {
    let mut classes = BTreeMap::<u32, Vec<&Signature>>::new();
    for (signature, label) in zip(signatures, labels) {
        classes.entry(*label).or_default().extend(signature);
    }
    let mut classes = Vec::from_iter(classes);
    classes.retain(|(_, images)| images.len() >= MIN_IMAGES);
    classes.sort_by_key(|(_, images)| std::cmp::Reverse(images.len()));
    classes.truncate(MAX_CLASSES);
    classes.sort_by_key(|(label, _)| *label);
    for (_, images) in &mut classes {
        let count = images.len().min(PER_CLASS);
        *images = Vec::from_iter((0..count).map(|at| images[at * images.len() / count]));
    }
    classes
}

/// The descriptions of a class's images, and their mean.
struct Class {
    images: Vec<Vec<f32>>,
    centroid: Vec<f32>,
}

impl Class {
    fn new(images: Vec<Vec<f32>>) -> Self {
        let mut centroid = vec![0.0; images[0].len()];
        for image in &images {
            for (mean, value) in zip(&mut centroid, image) {
                *mean += value / images.len() as f32;
            }
        }
        Self { images, centroid }
    }

    /// Returns the leave-one-out margins against `other` of this class's images, and of the `flipped` ones.
    fn margins(&self, flipped: &Self, other: &Self) -> Side {
        let count = self.images.len() as f32;
        Side::new(zip(&self.images, &flipped.images).map(|(image, flipped)| {
            let others = |(mean, own): (&f32, &f32)| (mean * count - own) / (count - 1.0);
            let centroid = Vec::from_iter(zip(&self.centroid, image).map(others));
            let margin = |of: &[f32]| distance(of, &other.centroid) - distance(of, &centroid);
            (margin(image), margin(flipped))
        }))
    }
}

/// Returns the pairs of classes of which each is nearest to the other's `flipped` images, and whose gap the flip
/// reverses by the share `threshold`.
fn pairs(plain: &[Class], flipped: &[Class], threshold: f64) -> Vec<[usize; 2]> {
    let nearest = |(own, flipped): (usize, &Class)| {
        let others = plain.iter().enumerate().filter(|(other, _)| *other != own);
        let distances =
            others.map(|(at, other)| (at, distance(&flipped.centroid, &other.centroid)));
        Some(distances.min_by(|one, other| one.1.total_cmp(&other.1))?.0)
    };
    let partners: Vec<_> = flipped.par_iter().enumerate().map(nearest).collect();
    let contrasts = plain.len() * plain.len().saturating_sub(1) / 2;
    let pair = |(one, partner): (usize, &Option<usize>)| {
        let other = partner.filter(|other| one < *other && partners[*other] == Some(one))?;
        let sides = [(one, other), (other, one)]
            .map(|(own, other)| plain[own].margins(&flipped[own], &plain[other]));
        let kept = sides[0].kept() + sides[1].kept();
        (reversal(sides, kept, contrasts) >= threshold).then_some([one, other])
    };
    partners.iter().enumerate().filter_map(pair).collect()
}

/// Returns the gradients of blocks that do not overlap, which loses little of a blurred plane.
fn gradients(plane: &Plane) -> Vec<f32> {
    plane.gradients(2).flatten().collect()
}

fn flip_gradients(gradients: &[f32], flip: Flip) -> Vec<f32> {
    let rows = gradients.as_chunks::<2>().0.chunks(SIDE / 2);
    let flipped: Vec<_> = match flip {
        Flip::Horizontal => (rows.flat_map(|row| row.iter().rev()))
            .map(|&[x, y]| [-x, y])
            .collect(),
        Flip::Vertical => rows.rev().flatten().map(|&[x, y]| [x, -y]).collect(),
    };
    flipped.into_flattened()
}

/// Returns the energy of the gradients in each direction.
fn histogram(plane: &Plane) -> Vec<f32> {
    let mut bins = vec![0.0; DIRECTIONS];
    for [x, y] in plane.gradients(1) {
        let place = (y.atan2(x) / TAU + 1.0) * DIRECTIONS as f32;
        let energy = x * x + y * y;
        bins[place as usize % DIRECTIONS] += energy * (1.0 - place.fract());
        bins[(place as usize + 1) % DIRECTIONS] += energy * place.fract();
    }
    bins
}

fn flip_histogram(bins: &[f32], flip: Flip) -> Vec<f32> {
    // An angle becomes its difference to half a turn, or to a whole one.
    let turn = match flip {
        Flip::Horizontal => DIRECTIONS + DIRECTIONS / 2,
        Flip::Vertical => DIRECTIONS,
    };
    Vec::from_iter((0..DIRECTIONS).map(|bin| bins[(turn - bin) % DIRECTIONS]))
}

fn unit(values: Vec<f32>) -> Vec<f32> {
    let squares: f32 = values.iter().map(|value| value * value).sum();
    let length = squares.sqrt().max(f32::MIN_POSITIVE);
    values.into_iter().map(|value| value / length).collect()
}

/// Returns the squared Euclidean distance.
fn distance(one: &[f32], other: &[f32]) -> f32 {
    let square = |(one, other): (&f32, &f32)| (one - other) * (one - other);
    zip(one, other).map(square).sum()
}

#[cfg(test)]
mod tests {
    use protocol::{ImageSize, SplitMix64};

    use super::*;

    /// Whether a shape covers a pixel of a square of 20 pixels.
    type Shape = fn(i64, i64) -> bool;

    const RIGHT: Shape = |x, y| (y - 10).abs() < (20 - x) / 2;
    const LEFT: Shape = |x, y| RIGHT(19 - x, y);
    const DOWN: Shape = |x, y| RIGHT(y, x);
    const UP: Shape = |x, y| DOWN(x, 19 - y);
    const DISC: Shape = |x, y| (x - 10).pow(2) + (y - 10).pow(2) < 81;
    const CORNER: Shape = |x, y| x < 6 || y < 6;

    /// Searches 20 noisy images of each of `shapes`, which lie anywhere within `jitter` pixels.
    fn found(shapes: &[Shape], jitter: u64) -> Vec<(Flip, [u32; 2])> {
        let mut random = SplitMix64::keyed(&[jitter]);
        let labels = Vec::from_iter((0..20).flat_map(|_| 0..shapes.len() as u32));
        let image = |label: &u32| {
            let [left, top] = [(); 2].map(|()| (14 - jitter / 2 + random.below(jitter + 1)) as i64);
            let pixel = |at: i64| {
                let place = [at % 48 - left, at / 48 - top];
                let is_inside = place.iter().all(|at| (0..20).contains(at));
                let is_set = is_inside && shapes[*label as usize](place[0], place[1]);
                [u8::from(is_set) * 150 + random.below(60) as u8; 3]
            };
            let pixels = Vec::from_iter((0..48 * 48).flat_map(pixel));
            Some(Signature::of(&pixels, ImageSize::square(48)))
        };
        let signatures = Vec::from_iter(labels.iter().map(image));
        let pairs = flipped_classes(&signatures, &labels).into_iter();
        pairs.map(|pair| (pair.flip, pair.classes)).collect()
    }

    #[test]
    fn a_flipped_description_is_that_of_the_flipped_image() {
        let mut random = SplitMix64::keyed(&[]);
        let bytes = [(); Signature::BYTES].map(|()| random.below(256) as u8);
        let image = Signature::from_bytes(&bytes).unwrap();
        for descriptor in DESCRIPTORS {
            let of = |bits| {
                unit((descriptor.describe)(&Plane::new(
                    &image,
                    Orientation(bits),
                )))
            };
            for (flip, bits) in [(Flip::Horizontal, 1), (Flip::Vertical, 2)] {
                let flipped = (descriptor.flip)(&of(0), flip);
                assert!(distance(&flipped, &of(bits)) < 1e-10, "{flip:?}");
            }
        }
    }

    #[test]
    fn flipped_classes_are_found_with_their_flip_wherever_the_objects_lie() {
        for jitter in [2, 24] {
            assert_eq!(
                found(&[DISC, RIGHT, UP, CORNER, LEFT, DOWN], jitter),
                [(Flip::Horizontal, [1, 4]), (Flip::Vertical, [2, 5])],
                "{jitter}"
            );
        }
    }

    #[test]
    fn neither_asymmetric_nor_equal_classes_are_flips_of_each_other() {
        for jitter in [2, 24] {
            let shapes = [DISC, DISC, RIGHT, RIGHT, UP, CORNER];
            assert_eq!(found(&shapes, jitter), [], "{jitter}");
        }
        assert_eq!(found(&[RIGHT], 2), []);
    }
}
