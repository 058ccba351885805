//! Turns the classes or the targets of some images into the tensor that a loss takes.

use std::sync::Arc;

use protocol::{Objective, OutputStats, Targets};
use tch::Tensor;

use super::{DataError, Manifest};

/// The label of an image that cannot be decoded: the default `ignore_index` of PyTorch's cross-entropy.
pub const IGNORE_INDEX: i64 = -100;

/// What the model should predict for every image of a manifest. Cheap to clone.
#[derive(Debug, Clone)]
pub enum Labels {
    /// The class of each image. A batch is int64 `[B]`.
    Classes(Arc<[u32]>),
    /// The manifest's targets, standardized if there are statistics for that. A batch is float32 `[B, outputs]`, with
    /// NaN for what is not known.
    Targets(Arc<Manifest>, Option<Arc<[OutputStats]>>),
    /// A teacher's probabilities or numbers, with the statistics of each output. A batch is float32 `[B, outputs]`.
    Soft(Objective, Arc<[Targets]>, Arc<[OutputStats]>),
}

impl Labels {
    pub(crate) fn images(&self) -> usize {
        match self {
            Self::Classes(classes) => classes.len(),
            Self::Targets(manifest, _) => manifest.files.len(),
            Self::Soft(_, rows, _) => rows.len(),
        }
    }

    /// Returns the size of a batch of all images.
    pub fn bytes(&self) -> u64 {
        self.images() as u64
            * match self {
                Self::Classes(_) => 8,
                Self::Targets(manifest, _) => 4 * manifest.classes.len() as u64,
                Self::Soft(_, _, stats) => 4 * stats.len() as u64,
            }
    }

    /// Returns the labels of `samples` in host memory. The loss ignores those of an image that `is_bad`.
    pub fn batch(
        &self,
        samples: &[u32],
        is_bad: impl Fn(u32) -> bool,
    ) -> Result<Tensor, DataError> {
        super::cache::in_range(samples, self.images())?;
        match self {
            Self::Classes(classes) => {
                let labels = samples.iter().map(|&sample| match is_bad(sample) {
                    true => IGNORE_INDEX,
                    false => classes[sample as usize].into(),
                });
                Ok(Tensor::f_from_slice(&Vec::from_iter(labels))?)
            }
            Self::Targets(manifest, stats) => {
                let row = |&sample: &u32| {
                    (!is_bad(sample)).then(|| &manifest.files[sample as usize].targets)
                };
                dense(
                    samples.iter().map(row),
                    manifest.classes.len(),
                    stats.as_deref(),
                    f32::NAN,
                )
            }
            Self::Soft(objective, rows, stats) => {
                let row = |&sample: &u32| (!is_bad(sample)).then(|| &rows[sample as usize]);
                let standardization = (*objective == Objective::Regression).then_some(&stats[..]);
                // Cross-entropy has no mask, but probabilities that are all 0 have no loss.
                let ignored = if objective.has_classes() {
                    0.0
                } else {
                    f32::NAN
                };
                dense(
                    samples.iter().map(row),
                    stats.len(),
                    standardization,
                    ignored,
                )
            }
        }
    }
}

/// Returns sparse `rows` as a matrix. A missing row is filled with `ignored`.
fn dense<'a>(
    rows: impl ExactSizeIterator<Item = Option<&'a Targets>>,
    width: usize,
    standardization: Option<&[OutputStats]>,
    ignored: f32,
) -> Result<Tensor, DataError> {
    let shape = [rows.len() as i64, width as i64];
    let mut values = vec![0.0; rows.len() * width];
    for (row, targets) in values.chunks_mut(width).zip(rows) {
        let Some(targets) = targets else {
            row.fill(ignored);
            continue;
        };
        for (output, value) in targets.iter() {
            row[output as usize] = value;
        }
        for (value, stats) in row.iter_mut().zip(standardization.unwrap_or_default()) {
            *value = ((f64::from(*value) - stats.mean) / stats.std) as f32;
        }
    }
    Ok(Tensor::f_from_slice(&values)?.f_view(shape)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn soft_targets_are_standardized_only_for_regression_and_masked_as_each_loss_needs() {
        let rows: Arc<[Targets]> = [[(0, 1.0)], [(1, 0.75)]].map(Targets::from_iter).into();
        let stats = OutputStats {
            mean: 0.25,
            std: 0.5,
            ..OutputStats::default()
        };
        let batches = Objective::ALL.map(|objective| {
            let batch = Labels::Soft(objective, rows.clone(), [stats; 2].into())
                .batch(&[1, 0], |sample| sample == 0);
            format!(
                "{:?}",
                Vec::<f32>::try_from(batch.unwrap().view([-1])).unwrap()
            )
        });
        assert_eq!(
            batches,
            [
                "[0.0, 0.75, 0.0, 0.0]",
                "[0.0, 0.75, NaN, NaN]",
                "[-0.5, 1.0, NaN, NaN]"
            ]
        );
    }
}
