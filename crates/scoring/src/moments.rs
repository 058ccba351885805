//! The statistics of the targets alone. They take time in proportion to the targets that are not 0.

use protocol::{DataFile, OutputStats, Part, Targets};

/// Returns the mean and the standard deviation of each output's known targets. As in scikit-learn's
/// `StandardScaler`, a constant target gets a standard deviation of 1.
pub fn moments<'a>(
    rows: impl Iterator<Item = &'a Targets> + Clone,
    outputs: usize,
) -> Vec<OutputStats> {
    let cells = || {
        rows.clone()
            .flat_map(Targets::iter)
            .map(|(output, value)| (output as usize, f64::from(value)))
    };
    let images = rows.clone().count() as f64;
    let (mut known, mut zeros) = (vec![images; outputs], vec![images; outputs]);
    let (mut sums, mut squares) = (vec![0.0; outputs], vec![0.0; outputs]);
    for (output, value) in cells() {
        zeros[output] -= 1.0;
        match value.is_nan() {
            true => known[output] -= 1.0,
            false => sums[output] += value,
        }
    }
    let mean = |output: usize| sums[output] / known[output].max(1.0);
    for (output, value) in cells().filter(|(_, value)| !value.is_nan()) {
        squares[output] += (value - mean(output)).powi(2);
    }
    let stats = |output| {
        let mean = mean(output);
        let std = ((squares[output] + zeros[output] * mean * mean) / known[output]).sqrt();
        OutputStats {
            mean,
            std: if std > 0.0 { std } else { 1.0 },
            ..OutputStats::default()
        }
    };
    (0..outputs).map(stats).collect()
}

/// Returns the moments with which a run standardizes its targets. They follow from the file list, so the coordinator
/// and all workers agree on them. The data set's own validation and test images do not count.
pub fn standardization(files: &[DataFile], outputs: usize) -> Vec<OutputStats> {
    let files = files
        .iter()
        .filter(|file| matches!(file.part, Part::Any | Part::Train));
    moments(files.map(|file| &file.targets), outputs)
}

/// Returns each label's ratio of negative to positive samples, which as `pos_weight` of `BCEWithLogitsLoss` gives
/// both the same total weight. It is 1 for a label that lacks either.
pub fn positive_weights<'a>(
    rows: impl Iterator<Item = &'a Targets> + Clone,
    labels: usize,
) -> Vec<f64> {
    let weight = |OutputStats { mean, .. }| {
        if mean > 0.0 && mean < 1.0 {
            (1.0 - mean) / mean
        } else {
            1.0
        }
    };
    moments(rows, labels).into_iter().map(weight).collect()
}
