//! Finds each image's approximate nearest neighbours with a forest of random projection trees. The trees split
//! at the median, so the search takes O(n log n) time however alike the images are.

use std::array::from_fn;
use std::f32::consts::PI;

use crate::compare::Orientation;
use protocol::SplitMix64;
use protocol::signature::{SIDE, Signature};
use rayon::prelude::*;

/// The number of frequencies of the discrete cosine transform (DCT) along each axis.
const FREQUENCIES: usize = 6;
const COEFFICIENTS: usize = FREQUENCIES * FREQUENCIES;
const TREES: u64 = 12;
/// The maximum number of images in a leaf, within which all pairs are compared.
const LEAF: usize = 64;
/// The number of neighbours that are kept for each image.
const NEIGHBOURS: usize = 16;

/// The lowest DCT coefficients of a thumbnail without its mean, with unit length, by vertical and horizontal
/// frequency. Mirroring negates the odd frequencies of one axis, and transposing swaps the axes.
type Spectrum = [[f32; FREQUENCIES]; FREQUENCIES];

/// A vector that is the same for all eight orientations of an image, by which the trees divide the images.
type Key = [f32; COEFFICIENTS];

#[derive(Debug, Clone, Copy)]
pub(crate) struct Neighbour {
    pub(crate) image: u32,
    /// One minus the correlation of the low frequencies.
    pub(crate) distance: f32,
    /// The orientation in which one image, the later in the list, is closest to the other.
    pub(crate) orientation: Orientation,
}

/// Returns the neighbours of each of `images`, nearest first.
pub(crate) fn neighbours(images: &[&Signature]) -> Vec<Vec<Neighbour>> {
    let angle = |x: usize, frequency: usize| PI * (x as f32 + 0.5) * frequency as f32 / SIDE as f32;
    let basis = from_fn(|x| from_fn(|frequency| angle(x, frequency).cos()));
    let spectra: Vec<_> = (images.par_iter().map(|image| spectrum(image, &basis))).collect();
    let keys: Vec<_> = spectra.par_iter().map(key).collect();
    let trees: Vec<_> = ((0..TREES).into_par_iter().map(|tree| leaves(tree, &keys))).collect();
    drop(keys);
    let mut found = vec![Vec::new(); images.len()];
    // The first of equally near neighbours is kept, so the trees take turns. An image is in one leaf of each.
    for leaves in trees {
        let mut lists = Vec::from_iter(found.iter_mut().map(Some));
        let mut take = |image: &u32| lists[*image as usize].take();
        let of_leaf = |leaf: &Vec<u32>| Vec::from_iter(leaf.iter().filter_map(&mut take));
        let of_leaves = Vec::from_iter(leaves.iter().map(of_leaf));
        (leaves.par_iter().zip(of_leaves))
            .for_each(|(leaf, mut lists)| compare_all(leaf, &spectra, &mut lists));
    }
    found
}

/// Returns the images in each leaf of the tree with this number, in ascending order.
fn leaves(tree: u64, keys: &[Key]) -> Vec<Vec<u32>> {
    let mut random = SplitMix64::keyed(&[tree]);
    let mut order: Vec<(f32, u32)> = (0..keys.len() as u32).map(|at| (0.0, at)).collect();
    let (mut nodes, mut leaves) = (vec![&mut order[..]], Vec::new());
    while let Some(node) = nodes.pop() {
        if node.len() <= LEAF {
            node.sort_unstable_by_key(|(_, image)| *image);
            leaves.push(node.iter().map(|(_, image)| *image).collect());
            continue;
        }
        let mut pick = || &keys[node[random.below(node.len() as u64) as usize].1 as usize];
        let (from, to) = (pick(), pick());
        let direction: Key = from_fn(|at| to[at] - from[at]);
        for (position, image) in node.iter_mut() {
            let key = keys[*image as usize].iter();
            *position = key.zip(&direction).map(|(one, other)| one * other).sum();
        }
        node.sort_unstable_by(|one, other| one.0.total_cmp(&other.0).then(one.1.cmp(&other.1)));
        let (left, right) = node.split_at_mut(node.len() / 2);
        nodes.extend([left, right]);
    }
    leaves
}

fn spectrum(image: &Signature, basis: &[[f32; FREQUENCIES]; SIDE]) -> Spectrum {
    let mut spectrum = Spectrum::default();
    let (rows, _) = image.thumbnail().as_chunks::<SIDE>();
    for (row, vertical) in rows.iter().zip(basis) {
        let mut sums = [0.0; FREQUENCIES];
        for (value, horizontal) in row.iter().zip(basis) {
            sums = from_fn(|u| sums[u] + f32::from(*value) * horizontal[u]);
        }
        spectrum = from_fn(|v| from_fn(|u| spectrum[v][u] + vertical[v] * sums[u]));
    }
    // Natural images have most of their energy in the lowest frequencies, which would otherwise decide alone.
    let weighted: Spectrum = from_fn(|v| from_fn(|u| spectrum[v][u] * ((u + v) as f32).sqrt()));
    let squares = weighted.as_flattened().iter().map(|value| value * value);
    let length = squares.sum::<f32>().sqrt().max(1.0);
    weighted.map(|row| row.map(|value| value / length))
}

fn key(spectrum: &Spectrum) -> Key {
    from_fn(|at| {
        let (v, u) = (at / FREQUENCIES, at % FREQUENCIES);
        let (one, other) = (spectrum[v][u], spectrum[u][v]);
        // No orientation changes the sign of an even frequency.
        let (one, other) = match u % 2 + v % 2 {
            0 => (one, other),
            _ => (one.abs(), other.abs()),
        };
        if u < v {
            one.min(other)
        } else {
            one.max(other)
        }
    })
}

/// Offers the images of a `leaf` to each other as neighbours. `lists` has the neighbours of each.
fn compare_all(leaf: &[u32], spectra: &[Spectrum], lists: &mut [&mut Vec<Neighbour>]) {
    for (later, image) in leaf.iter().enumerate() {
        let plain = &spectra[*image as usize];
        let both = [*plain, from_fn(|v| from_fn(|u| plain[u][v]))];
        for earlier in 0..later {
            let (distance, orientation) = closest(&spectra[leaf[earlier] as usize], &both);
            for (owner, other) in [(earlier, later), (later, earlier)] {
                let neighbour = Neighbour {
                    image: leaf[other],
                    distance,
                    orientation,
                };
                keep(lists[owner], neighbour);
            }
        }
    }
}

/// Returns the least distance from `one` to any orientation of another image, given as it is and transposed.
fn closest(one: &Spectrum, other: &[Spectrum; 2]) -> (f32, Orientation) {
    let mut best = (f32::MIN, 0);
    for (transposed, other) in (0..).zip(other) {
        let mut sums = [[0.0; FREQUENCIES]; 2];
        for v in 0..FREQUENCIES {
            sums[v % 2] = from_fn(|u| sums[v % 2][u] + one[v][u] * other[v][u]);
        }
        let by_parity =
            |row: [f32; FREQUENCIES]| (row[0] + row[2] + row[4], row[1] + row[3] + row[5]);
        let [(even, x), (y, xy)] = sums.map(by_parity);
        let flipped = [x + y + xy, y - x - xy, x - y - xy, xy - x - y];
        for (flips, sum) in (0..).zip(flipped) {
            if even + sum > best.0 {
                best = (even + sum, 4 * transposed + flips);
            }
        }
    }
    (1.0 - best.0, Orientation(best.1))
}

fn keep(nearest: &mut Vec<Neighbour>, new: Neighbour) {
    let last = nearest.get(NEIGHBOURS - 1);
    if last.is_some_and(|last| last.distance <= new.distance)
        || nearest.iter().any(|old| old.image == new.image)
    {
        return;
    }
    nearest.truncate(NEIGHBOURS - 1);
    let at = nearest.partition_point(|old| old.distance <= new.distance);
    nearest.insert(at, new);
}
