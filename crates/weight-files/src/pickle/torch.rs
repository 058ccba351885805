//! The allowlist of Python globals in a state dict, and the storages and tensors that they describe.

use safetensors::Dtype;

use super::Problem;

/// A Python global on the allowlist.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Global {
    OrderedDict,
    RebuildTensor,
    RebuildParameter,
    Storage(Dtype),
}

impl Global {
    pub(super) fn named(module: &str, name: &str) -> Result<Self, Problem> {
        Ok(match (module, name) {
            ("collections", "OrderedDict") => Self::OrderedDict,
            ("torch._utils", "_rebuild_tensor_v2") => Self::RebuildTensor,
            ("torch._utils", "_rebuild_parameter") => Self::RebuildParameter,
            ("torch", "FloatStorage") => Self::Storage(Dtype::F32),
            ("torch", "HalfStorage") => Self::Storage(Dtype::F16),
            ("torch", "BFloat16Storage") => Self::Storage(Dtype::BF16),
            ("torch", "DoubleStorage") => Self::Storage(Dtype::F64),
            ("torch", "LongStorage") => Self::Storage(Dtype::I64),
            ("torch", "IntStorage") => Self::Storage(Dtype::I32),
            ("torch", "ShortStorage") => Self::Storage(Dtype::I16),
            ("torch", "CharStorage") => Self::Storage(Dtype::I8),
            ("torch", "ByteStorage") => Self::Storage(Dtype::U8),
            _ => {
                // The name comes from the file, so truncate it to keep the message short.
                let name: String = format!("{module}.{name}").chars().take(80).collect();
                return Err(Problem::Global(name));
            }
        })
    }
}

/// A reference to a tensor storage, whose data is a member of the archive.
#[derive(Debug, Clone, Copy)]
pub struct StorageRef<'a> {
    /// The name of the storage's member in the archive's `data/` directory.
    pub key: &'a str,
    pub dtype: Dtype,
}

/// A tensor as a strided view of a storage. The offset and the strides are counted in elements.
#[derive(Debug, Clone)]
pub struct TensorRef<'a> {
    pub storage: StorageRef<'a>,
    pub offset: i64,
    /// The shape of the tensor, outermost dimension first.
    pub size: Vec<i64>,
    /// The distance between consecutive elements in each dimension.
    pub stride: Vec<i64>,
}

impl TensorRef<'_> {
    /// Whether the view stays within a storage of `length` elements. A view that repeats elements must not
    /// have more elements than the storage, so that a contiguous copy stays small.
    pub fn lies_within(&self, length: i64) -> bool {
        let natural = |numbers: &[i64]| numbers.iter().all(|&number| number >= 0);
        let count = self.size.iter().copied().try_fold(1, i64::checked_mul);
        let mut dimensions = self.size.iter().zip(&self.stride);
        let last = dimensions.try_fold(self.offset, |last, (n, step)| {
            last.checked_add(n.saturating_sub(1).max(0).checked_mul(*step)?)
        });
        self.size.len() == self.stride.len()
            && natural(&self.size)
            && natural(&self.stride)
            && self.offset >= 0
            && match (count, last) {
                (Some(0), Some(_)) => self.offset <= length,
                (Some(count), Some(last)) => count <= length && last < length,
                _ => false,
            }
    }
}
