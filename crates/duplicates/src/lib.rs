//! Finds exact and near duplicates among images by their [`Signature`]s, in about linear time and memory. It
//! recognises copies that were re-encoded, resized, brightened, slightly cropped, mirrored, or rotated by a
//! multiple of 90 degrees. It runs on all of rayon's threads, but the result depends only on the signatures, their
//! labels and their order.
//!
//! It also finds classes that are each other's mirror images: `flips` from the signatures, and `contrast` from the
//! outputs of any model.
//!
//! docs/concepts/splits.md says what the thresholds find.

mod compare;
mod contrast;
mod flips;
mod index;
#[cfg(test)]
mod tests;

use std::collections::HashMap;
use std::sync::OnceLock;

use compare::{Orientation, Plane};
pub use contrast::Outputs;
pub use flips::flipped_classes;
use index::Neighbour;
use protocol::signature::Signature;
use rayon::prelude::*;

use protocol::groups::{Duplicates, Groups, Pair};

/// Copies have at most this distance, which is one minus the correlation of the thumbnails' gradients.
const COPY: f32 = 0.002;
/// Altered copies have at most this distance once they are aligned.
const ALTERED: f32 = 0.25;
/// The distance of an altered copy is at most this fraction of the distance to merely similar images, as in
/// Lowe's ratio test. This finds few pairs in a data set whose images all look alike.
const RATIO: f32 = 0.2;
/// If the similar images are far away, the fraction rises to this multiple of their distance. This admits
/// photos of one scene that were taken from nearly the same position.
const RATIO_IF_DISTINCT: f32 = 0.7;
/// An image has look-alikes if merely similar images lie within this distance, as for forms of one template or
/// parts under a fixed camera. What tells them apart may be too small for a thumbnail.
const LOOK_ALIKE: f32 = 0.05;
/// A set of copies is taken for look-alikes if more of its images than this lack its most frequent label.
const MAX_CONFLICTS: usize = 3;
/// The value of [`RATIO`] for the copies of an image that has look-alikes.
const RATIO_IF_ALIKE: f32 = 0.1;
/// The chromaticities of altered copies differ by at most this L1 distance.
const COLOUR: f32 = 0.07;
/// The number of nearest neighbours that are examined as copies.
const CANDIDATES: usize = 4;
/// Neighbours whose low frequencies are farther apart than these distances are not examined.
const COARSE_COPY: f32 = 0.02;
const COARSE_ALTERED: f32 = 0.6;

/// Searches the images that have a signature. `labels` has the class or the stratum of each image, and pairs hold
/// indices into both lists.
pub fn find(signatures: &[Option<Signature>], labels: &[u32]) -> Duplicates {
    let (mut found, mut first) = (Duplicates::default(), HashMap::new());
    let mut distinct = Vec::new();
    for (image, signature) in (0..).zip(signatures) {
        let Some(signature) = signature else { continue };
        let earlier = *first.entry(signature).or_insert(image);
        if earlier != image {
            found.identical.push((earlier, image));
        } else if !signature.is_blank() {
            distinct.push((image, signature));
        }
    }
    let mut groups = Groups::separate(signatures.len());
    let mut graph = Graph::new(distinct);
    let copies = graph.copies();
    if !copies.is_empty() {
        // An image's copies would take the places of its other neighbours, so only one of them stays.
        groups.join(&Vec::from_iter(copies.iter().map(|(pair, _)| *pair)));
        graph = graph.retain(|image| groups.of(image) == image);
    }
    let agree = |(one, other): Pair| labels[one as usize] == labels[other as usize];
    let conflicts = minorities(&groups.numbers(), labels);
    let firsts = Vec::from_iter(copies.iter().map(|(pair, _)| groups.of(pair.0)));
    let similar = |first: &u32| (*first, graph.similar(graph.position(*first)));
    let firsts: Vec<_> = firsts.par_iter().map(similar).collect();
    for ((pair, distance), (first, similar)) in copies.into_iter().zip(firsts) {
        if similar > LOOK_ALIKE && conflicts[first as usize] <= MAX_CONFLICTS {
            found.copies.push(pair);
        } else if agree(pair) && distance <= RATIO_IF_ALIKE * similar {
            found.look_alikes.push(pair);
        }
    }
    for pair in graph.altered(agree) {
        match graph.similar(graph.position(pair.0)) > LOOK_ALIKE {
            true => found.altered.push(pair),
            false => found.look_alikes.push(pair),
        }
    }
    found
}

/// Returns how many images of each group lack its most frequent label.
fn minorities(groups: &[u32], labels: &[u32]) -> Vec<usize> {
    let (mut counts, mut sizes) = (HashMap::new(), vec![(0, 0); groups.len()]);
    for (group, label) in groups.iter().zip(labels) {
        let count = counts.entry((group, label)).or_insert(0);
        *count += 1;
        let (all, majority) = sizes[*group as usize];
        sizes[*group as usize] = (all + 1, majority.max(*count));
    }
    sizes.iter().map(|(all, majority)| all - majority).collect()
}

/// The nearest-neighbour graph of the images that take part in a search.
struct Graph<'a> {
    /// The index of each image in the caller's list, in ascending order.
    numbers: Vec<u32>,
    signatures: Vec<&'a Signature>,
    neighbours: Vec<Vec<Neighbour>>,
    similar: Vec<OnceLock<f32>>,
}

impl<'a> Graph<'a> {
    fn new(images: Vec<(u32, &'a Signature)>) -> Self {
        let (numbers, signatures): (Vec<_>, Vec<_>) = images.into_iter().unzip();
        Self {
            neighbours: index::neighbours(&signatures),
            similar: vec![OnceLock::new(); numbers.len()],
            numbers,
            signatures,
        }
    }

    fn retain(self, mut keeps: impl FnMut(u32) -> bool) -> Self {
        drop(self.neighbours);
        let images = self.numbers.into_iter().zip(self.signatures);
        Self::new(images.filter(|(number, _)| keeps(*number)).collect())
    }

    fn position(&self, number: u32) -> usize {
        self.numbers.partition_point(|other| *other < number)
    }

    fn aligned_distance(&self, image: usize, neighbour: &Neighbour) -> f32 {
        let (one, other) = self.planes(image, neighbour);
        one.aligned_distance(&other)
    }

    /// Returns the distance to merely similar images, for which the farthest quarter of the neighbours stands.
    fn similar(&self, image: usize) -> f32 {
        *self.similar[image].get_or_init(|| {
            let nearest = &self.neighbours[image];
            let far = nearest.iter().skip(nearest.len() * 3 / 4);
            far.map(|neighbour| self.aligned_distance(image, neighbour))
                .fold(1.0, f32::min)
        })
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

    /// Returns the neighbours of an image whose low frequencies are within `distance`.
    fn within(&self, image: usize, distance: f32) -> impl Iterator<Item = &Neighbour> {
        let nearest = self.neighbours[image].iter();
        nearest.take_while(move |neighbour| neighbour.distance <= distance)
    }

    /// Returns the pairs that are close without an alignment, with their distances.
    fn copies(&self) -> Vec<(Pair, f32)> {
        let distances = |image: usize| {
            Vec::from_iter(self.within(image, COARSE_COPY).map(|neighbour| {
                let (one, other) = self.planes(image, neighbour);
                one.distance(&other)
            }))
        };
        let images = (0..self.numbers.len()).into_par_iter();
        let distances: Vec<_> = images.map(distances).collect();
        let (mut pairs, mut groups) = (Vec::new(), Groups::separate(self.numbers.len()));
        for (image, distances) in distances.into_iter().enumerate() {
            let mut misses = 0;
            for (neighbour, distance) in self.neighbours[image].iter().zip(distances) {
                if misses == CANDIDATES || groups.of(image as u32) == groups.of(neighbour.image) {
                    continue;
                }
                if distance <= COPY {
                    groups.join(&[(image as u32, neighbour.image)]);
                    pairs.push((self.pair(image, neighbour), distance));
                } else {
                    misses += 1;
                }
            }
        }
        pairs
    }

    /// Returns the neighbours of an image that are examined as its altered copies.
    fn candidates(&self, image: usize) -> impl Iterator<Item = &Neighbour> {
        let has_same_colours = move |neighbour: &&Neighbour| {
            let other = self.signatures[neighbour.image as usize];
            self.signatures[image].colour_distance(other) <= COLOUR
        };
        let close = self.within(image, COARSE_ALTERED);
        close.filter(has_same_colours).take(CANDIDATES)
    }

    fn is_altered_copy(&self, image: usize, neighbour: &Neighbour) -> bool {
        let limit = |image: usize| {
            let similar = self.similar(image);
            similar * RATIO.max(RATIO_IF_DISTINCT * similar)
        };
        let distance = self.aligned_distance(image, neighbour);
        let ends = [image, neighbour.image as usize];
        distance <= ALTERED && ends.into_iter().all(|end| distance <= limit(end))
    }

    /// Returns the pairs that are close after an alignment, and whose labels `agree`. The same alteration may turn
    /// one character into another.
    fn altered(&self, agree: impl Fn(Pair) -> bool + Sync) -> Vec<Pair> {
        let is_match = |&(image, neighbour): &(usize, &Neighbour)| {
            let other = neighbour.image as usize;
            // Two images that are each other's candidates are examined once.
            let is_repeated = || self.candidates(other).any(|it| it.image as usize == image);
            agree(self.pair(image, neighbour))
                && !(other < image && is_repeated())
                && self.is_altered_copy(image, neighbour)
        };
        let candidates = |image| self.candidates(image).map(move |other| (image, other));
        let images = (0..self.numbers.len()).into_par_iter();
        let matches: Vec<_> = images.flat_map_iter(candidates).filter(is_match).collect();
        let (mut pairs, mut groups) = (Vec::new(), Groups::separate(self.numbers.len()));
        for (image, neighbour) in matches {
            if groups.of(image as u32) != groups.of(neighbour.image) {
                groups.join(&[(image as u32, neighbour.image)]);
                pairs.push(self.pair(image, neighbour));
            }
        }
        pairs
    }
}
