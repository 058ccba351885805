//! Turns the classes or the targets of some images into the tensor that a loss takes.

use std::sync::Arc;

use protocol::OutputStats;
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
}

impl Labels {
    pub(crate) fn images(&self) -> usize {
        match self {
            Self::Classes(classes) => classes.len(),
            Self::Targets(manifest, _) => manifest.files.len(),
        }
    }

    /// Returns the size of a batch of all images.
    pub fn bytes(&self) -> u64 {
        self.images() as u64
            * match self {
                Self::Classes(_) => 8,
                Self::Targets(manifest, _) => 4 * manifest.classes.len() as u64,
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
                let width = manifest.classes.len();
                let mut values = vec![0.0; samples.len() * width];
                for (row, &sample) in values.chunks_mut(width).zip(samples) {
                    for (output, value) in manifest.files[sample as usize].targets.iter() {
                        row[output as usize] = value;
                    }
                    for (value, stats) in row.iter_mut().zip(stats.as_deref().unwrap_or_default()) {
                        *value = ((f64::from(*value) - stats.mean) / stats.std) as f32;
                    }
                    if is_bad(sample) {
                        row.fill(f32::NAN);
                    }
                }
                Ok(Tensor::f_from_slice(&values)?.f_view([samples.len() as i64, width as i64])?)
            }
        }
    }
}
