//! Groups images with similar targets into strata, which splits and folds divide in proportion.

use std::collections::{BTreeMap, HashMap};

use protocol::{DataFile, Targets};

use crate::manifest::trains;

/// The number of images from which a label combination or a range of values is a stratum.
const FREQUENT: usize = 10;
const MAX_BINS: usize = 10;

pub(crate) fn by_labels(files: &mut [DataFile], outputs: usize) {
    assign(files, combinations(files, &training(files), outputs));
}

pub(crate) fn by_numbers(files: &mut [DataFile], outputs: usize) {
    assign(files, quantile_bins(files, &training(files), outputs));
}

fn training(files: &[DataFile]) -> Vec<&Targets> {
    let training = files.iter().filter(|file| trains(file.part));
    training.map(|file| &file.targets).collect()
}

/// Sets each file's `label` to the stratum of its key. The data set's own validation and test images define none, and
/// join the stratum that fits them, or else the first.
fn assign(files: &mut [DataFile], keys: Vec<Vec<u32>>) {
    let mut sizes = BTreeMap::new();
    for (key, _) in keys
        .iter()
        .zip(&*files)
        .filter(|(_, file)| trains(file.part))
    {
        *sizes.entry(key).or_insert(0) += 1;
    }
    // A split holds out nothing of a stratum with one image, so those are pooled in the first.
    let first = u32::from(sizes.values().filter(|size| **size == 1).count() > 1);
    sizes.retain(|_, size| *size > 1);
    let numbers: HashMap<_, u32> = sizes.into_keys().zip(first..).collect();
    for (file, key) in files.iter_mut().zip(&keys) {
        file.label = numbers.get(key).copied().unwrap_or(0);
    }
}

/// Counts, for each output, the rows whose value is not 0 and `is_counted`.
fn counts(rows: &[&Targets], outputs: usize, is_counted: fn(f32) -> bool) -> Vec<usize> {
    let mut counts = vec![0; outputs];
    for (output, value) in rows.iter().flat_map(|row| row.iter()) {
        counts[output as usize] += usize::from(is_counted(value));
    }
    counts
}

/// Returns each file's labels if their combination is frequent, and otherwise its rarest label.
fn combinations(files: &[DataFile], training: &[&Targets], outputs: usize) -> Vec<Vec<u32>> {
    let positive = |(at, value): (u32, f32)| (value > 0.0).then_some(at);
    let positives = |row: &Targets| Vec::from_iter(row.iter().filter_map(positive));
    let counts = counts(training, outputs, |value| value > 0.0);
    let mut sizes = HashMap::new();
    for row in training {
        *sizes.entry(positives(row)).or_insert(0) += 1;
    }
    let key = |file: &DataFile| {
        let labels = positives(&file.targets);
        match sizes.get(&labels) {
            Some(FREQUENT..) => labels,
            _ => Vec::from_iter(labels.into_iter().min_by_key(|at| counts[*at as usize])),
        }
    };
    files.iter().map(key).collect()
}

/// Returns each file's bin of the target that is known most often. Equal values share a bin.
fn quantile_bins(files: &[DataFile], training: &[&Targets], outputs: usize) -> Vec<Vec<u32>> {
    let unknown = counts(training, outputs, f32::is_nan);
    let output = (0..outputs).min_by_key(|at| unknown[*at]).unwrap_or(0) as u32;
    let known = |row: &Targets| Some(row.get(output)).filter(|value| !value.is_nan());
    let mut values = Vec::from_iter(training.iter().filter_map(|row| known(row)));
    values.sort_by(f32::total_cmp);
    let (size, mut start, mut edges) =
        (values.len().div_ceil(MAX_BINS).max(FREQUENT), 0, Vec::new());
    for at in 1..=values.len().saturating_sub(FREQUENT) {
        if at - start >= size && values[at - 1] < values[at] {
            edges.push(values[at]);
            start = at;
        }
    }
    let bin = |value: f32| edges.partition_point(|edge| *edge <= value) as u32;
    let key = |file: &DataFile| Vec::from_iter(known(&file.targets).map(bin));
    files.iter().map(key).collect()
}
