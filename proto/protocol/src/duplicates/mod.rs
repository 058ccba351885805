//! Finds exact and near duplicates among images by their [`Signature`]s, in about linear time and memory. It
//! recognises copies that were re-encoded, resized, brightened, slightly cropped, mirrored, or rotated by a
//! multiple of 90 degrees. The result depends only on the signatures and their order.
//!
//! docs/splits.md shows what the thresholds find.

mod compare;
mod index;
mod signature;
#[cfg(test)]
mod tests;

use std::collections::HashMap;

use compare::{Orientation, Plane};
use index::Neighbour;
pub use signature::Signature;

pub use crate::groups::Duplicates;
use crate::groups::{Groups, Pair};

/// The maximum number of images that a run searches for duplicates. Their signatures fit into one message, and
/// the search takes seconds.
pub const MAX_SEARCHED: usize = 50_000;

/// Images with at most this distance are copies, however alike the other images are.
const COPY: f32 = 0.002;
/// Altered copies have at most this distance once they are aligned.
const ALTERED: f32 = 0.25;
/// The distance of an altered copy is at most this fraction of the distance to merely similar images, as in
/// Lowe's ratio test. This finds few pairs in a data set whose images all look alike.
const RATIO: f32 = 0.2;
/// If the similar images are far away, the fraction rises to this multiple of their distance. This admits
/// photos of one scene that were taken from nearly the same position.
const RATIO_IF_DISTINCT: f32 = 0.7;
/// The colours of altered copies differ by at most this much.
const COLOUR: f32 = 0.07;
/// The number of nearest neighbours that are examined as copies.
const CANDIDATES: usize = 4;
/// Neighbours whose low frequencies are farther apart than these distances are not examined.
const COARSE_COPY: f32 = 0.02;
const COARSE_ALTERED: f32 = 0.6;

impl Duplicates {
    /// Searches the images that have a signature. Pairs hold indices into `signatures`.
    pub fn find(signatures: &[Option<Signature>]) -> Self {
        let (mut found, mut first) = (Self::default(), HashMap::new());
        let mut distinct = Images::default();
        for (image, signature) in (0..).zip(signatures) {
            let Some(signature) = signature else { continue };
            let earlier = *first.entry(signature).or_insert(image);
            if earlier != image {
                found.identical.push((earlier, image));
            } else if !signature.is_blank() {
                distinct.push(image, signature);
            }
        }
        let mut neighbours = index::neighbours(&distinct.signatures);
        found.copies = distinct.copies(&neighbours);
        if !found.copies.is_empty() {
            // An image's copies would take the places of its other neighbours, so only one of them stays.
            let mut groups = Groups::separate(signatures.len());
            groups.join(&found.copies);
            let all = std::mem::take(&mut distinct);
            for (image, signature) in all.numbers.into_iter().zip(all.signatures) {
                if groups.of(image) == image {
                    distinct.push(image, signature);
                }
            }
            drop(neighbours);
            neighbours = index::neighbours(&distinct.signatures);
        }
        found.altered = distinct.altered(&neighbours);
        found
    }
}

/// The images that take part in a search, each with its index in the caller's list.
#[derive(Default)]
struct Images<'a> {
    numbers: Vec<u32>,
    signatures: Vec<&'a Signature>,
}

impl<'a> Images<'a> {
    fn push(&mut self, number: u32, signature: &'a Signature) {
        self.numbers.push(number);
        self.signatures.push(signature);
    }

    /// Returns the planes of an image and its neighbour, in the same orientation.
    fn planes(&self, image: usize, neighbour: &Neighbour) -> (Plane, Plane) {
        let other = neighbour.image as usize;
        (
            Plane::new(self.signatures[image.min(other)], Orientation::default()),
            Plane::new(self.signatures[image.max(other)], neighbour.orientation),
        )
    }

    fn pair(&self, image: usize, neighbour: &Neighbour) -> Pair {
        (self.numbers[image], self.numbers[neighbour.image as usize])
    }

    fn copies(&self, neighbours: &[Vec<Neighbour>]) -> Vec<Pair> {
        let (mut pairs, mut groups) = (Vec::new(), Groups::separate(neighbours.len()));
        for (image, nearest) in neighbours.iter().enumerate() {
            let close = nearest.iter().take_while(|of| of.distance <= COARSE_COPY);
            let mut misses = 0;
            for neighbour in close {
                if misses == CANDIDATES || groups.of(image as u32) == groups.of(neighbour.image) {
                    continue;
                }
                let (one, other) = self.planes(image, neighbour);
                if one.distance(&other) <= COPY {
                    groups.join(&[(image as u32, neighbour.image)]);
                    pairs.push(self.pair(image, neighbour));
                } else {
                    misses += 1;
                }
            }
        }
        pairs
    }

    fn altered(&self, neighbours: &[Vec<Neighbour>]) -> Vec<Pair> {
        let distance = |image: usize, neighbour: &Neighbour| {
            let (one, other) = self.planes(image, neighbour);
            one.aligned_distance(&other)
        };
        let mut known = vec![None; neighbours.len()];
        let mut limit = |image: usize| {
            *known[image].get_or_insert_with(|| {
                // The farthest quarter of the neighbours stands for the merely similar images.
                let far = neighbours[image]
                    .iter()
                    .skip(neighbours[image].len() * 3 / 4);
                let similar = far.map(|of| distance(image, of)).fold(1.0, f32::min);
                similar * RATIO.max(RATIO_IF_DISTINCT * similar)
            })
        };
        let (mut pairs, mut groups) = (Vec::new(), Groups::separate(neighbours.len()));
        for (image, nearest) in neighbours.iter().enumerate() {
            let close = nearest
                .iter()
                .take_while(|of| of.distance <= COARSE_ALTERED);
            let colours = |of: &Neighbour| {
                self.signatures[image].colour_distance(self.signatures[of.image as usize])
            };
            for neighbour in close.filter(|of| colours(of) <= COLOUR).take(CANDIDATES) {
                if groups.of(image as u32) == groups.of(neighbour.image) {
                    continue;
                }
                let distance = distance(image, neighbour);
                let ends = [image, neighbour.image as usize];
                if distance <= ALTERED && ends.into_iter().all(|of| distance <= limit(of)) {
                    groups.join(&[(image as u32, neighbour.image)]);
                    pairs.push(self.pair(image, neighbour));
                }
            }
        }
        pairs
    }
}
