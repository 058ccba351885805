//! Converts between libtorch's tensors and `.safetensors` files.

use std::collections::{BTreeMap, HashSet};

use safetensors::tensor::{Dtype, SafeTensors};
use tch::{Device, Kind, Tensor};
use weight_files::{METADATA, Unusable, lay_out_safetensors};

use super::error::{Cause, EncodeError};
use crate::model::state::shape;

/// The dtypes that both libtorch and safetensors support. Bool is excluded, because its bytes would have to
/// be checked for 0 or 1.
const KINDS: [(Kind, Dtype); 9] = [
    (Kind::Float, Dtype::F32),
    (Kind::Int64, Dtype::I64),
    (Kind::Half, Dtype::F16),
    (Kind::BFloat16, Dtype::BF16),
    (Kind::Double, Dtype::F64),
    (Kind::Int, Dtype::I32),
    (Kind::Int16, Dtype::I16),
    (Kind::Int8, Dtype::I8),
    (Kind::Uint8, Dtype::U8),
];

pub(super) fn parse(bytes: &[u8]) -> Result<Vec<(String, Tensor)>, Cause> {
    let file = SafeTensors::deserialize(bytes)
        .map_err(|error| Unusable::Safetensors(error.to_string()))?;
    file.iter()
        .map(|(name, view)| {
            let kind = kind_of(name, view.dtype())?;
            let shape: Vec<i64> = view.shape().iter().map(|&size| size as i64).collect();
            // The crate has checked that the data length matches the shape, which libtorch does not check.
            let values = Tensor::f_from_data_size(view.data(), &shape, kind);
            let values = values.map_err(|error| Cause::Tensor(name.to_owned(), error))?;
            Ok((name.to_owned(), values))
        })
        .collect()
}

/// Converts a safetensors dtype to libtorch's. `tensor` is the name for the error message.
pub(super) fn kind_of(tensor: &str, dtype: Dtype) -> Result<Kind, Cause> {
    let known = KINDS.iter().find(|(_, known)| *known == dtype);
    let (kind, _) = known.ok_or_else(|| Cause::Dtype(tensor.to_owned(), dtype))?;
    Ok(*kind)
}

/// Serializes `state` and `metadata` as a `.safetensors` file, deterministically. Tensors may be on any
/// device and have any strides. They are written contiguously in row-major order.
pub fn to_safetensors(
    state: &[(String, Tensor)],
    metadata: &BTreeMap<String, String>,
) -> Result<Vec<u8>, EncodeError> {
    let (mut entries, mut names) = (Vec::new(), HashSet::from([METADATA]));
    for (name, tensor) in state {
        let kind = tensor.kind();
        let Some((_, dtype)) = KINDS.iter().find(|(known, _)| *known == kind) else {
            return Err(EncodeError::Kind(name.clone(), kind));
        };
        if !names.insert(name) {
            return Err(EncodeError::Name(name.clone()));
        }
        entries.push((name, *dtype, shape(tensor)));
    }
    let (mut file, ranges) = lay_out_safetensors(entries, metadata);
    for ((name, tensor), range) in state.iter().zip(ranges) {
        tensor
            .f_to_device(Device::Cpu)
            .and_then(|tensor| tensor.f_contiguous())
            .and_then(|tensor| tensor.f_copy_data_u8(&mut file[range], tensor.numel()))
            .map_err(|source| EncodeError::Tensor(name.clone(), source))?;
    }
    Ok(file)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_written_reads_back_aligned_and_always_the_same() {
        let half = Tensor::from_slice(&[0.5f32, -2.0, 7.0]).to_kind(Kind::Half);
        let view = Tensor::arange(6, tch::kind::FLOAT_CPU).view([2, 3]).tr();
        let state = [("half", half), ("view", view), ("count", 7i64.into())];
        let state = state.map(|(name, tensor)| (name.to_owned(), tensor));
        let metadata: BTreeMap<_, _> = (0..20)
            .map(|n| (format!("key{n}"), format!("\"{n}\"\n")))
            .collect();
        let bytes = to_safetensors(&state, &metadata).unwrap();
        assert_eq!(bytes, to_safetensors(&state, &metadata).unwrap());
        let (_, header) = SafeTensors::read_metadata(&bytes).unwrap();
        let stored = header.metadata().clone().unwrap();
        assert_eq!(BTreeMap::from_iter(stored), metadata);
        for (name, info) in header.tensors() {
            assert_eq!(info.data_offsets.0 * 8 % info.dtype.bitsize(), 0, "{name}");
        }
        let read: BTreeMap<_, _> = parse(&bytes).unwrap().into_iter().collect();
        for (name, tensor) in &state {
            assert_eq!(read[name].kind(), tensor.kind());
            assert_eq!(&read[name], tensor);
        }
    }

    #[test]
    fn names_are_unique() {
        let twice = ["a", "a"].map(|name| (name.to_owned(), Tensor::from(1f32)));
        let error = to_safetensors(&twice, &BTreeMap::new()).unwrap_err();
        assert_eq!(error.to_string(), "the name a is taken");
    }
}
