//! Converts between libtorch's tensors and `.safetensors` files.

use std::collections::{BTreeMap, HashSet};

use safetensors::tensor::{Dtype, SafeTensors};
use tch::{Kind, TchError, Tensor};
use weight_files::{METADATA, Unusable, safetensors_header};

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

/// The most bytes of a tensor that are copied at a time. They stay in the cache while they are hashed and sent.
const PIECE_BYTES: usize = 1 << 20;

pub(super) fn parse(bytes: &[u8]) -> Result<Vec<(String, Tensor)>, Cause> {
    let file = SafeTensors::deserialize(bytes).map_err(Unusable::from)?;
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

/// A `.safetensors` file whose data are still in its tensors. Those may be on any device and have any strides, and
/// are written contiguously in row-major order. The same tensors and metadata always give the same file.
#[derive(Debug)]
pub struct SafetensorsFile {
    header: Vec<u8>,
    /// The tensors in the order of their data.
    tensors: Vec<(String, Tensor)>,
    bytes: usize,
}

impl SafetensorsFile {
    pub fn new(
        state: &[(String, Tensor)],
        metadata: &BTreeMap<String, String>,
    ) -> Result<Self, EncodeError> {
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
        let (header, ranges) = safetensors_header(entries, metadata);
        let bytes = header.len() + ranges.iter().map(|range| range.len()).sum::<usize>();
        let mut placed = Vec::from_iter(ranges.into_iter().zip(state));
        placed.sort_by_key(|(range, _)| range.start);
        let tensors = placed
            .into_iter()
            .map(|(_, (name, tensor))| (name.clone(), tensor.detach()));
        Ok(Self {
            header,
            tensors: tensors.collect(),
            bytes,
        })
    }

    pub fn bytes(&self) -> u64 {
        self.bytes as u64
    }

    /// Returns the file's contents in pieces, each of which is copied from its tensor when it is requested.
    pub fn into_pieces(self) -> impl Iterator<Item = Result<Vec<u8>, EncodeError>> + Send {
        let data = self.tensors.into_iter().flat_map(|(name, tensor)| {
            let parts = match split(&tensor) {
                Ok(parts) => parts.into_iter().map(Ok).collect(),
                Err(error) => vec![Err(error)],
            };
            let failed = move |source| EncodeError::Tensor(name.clone(), source);
            let pieces = parts.into_iter().map(|part| data_of(&part?));
            pieces.map(move |piece| piece.map_err(&failed))
        });
        std::iter::once(Ok(self.header)).chain(data)
    }
}

/// Splits the elements of a tensor, in row-major order, into parts of at most [`PIECE_BYTES`].
fn split(tensor: &Tensor) -> Result<Vec<Tensor>, TchError> {
    let elements = PIECE_BYTES / tensor.kind().elt_size_in_bytes();
    tensor.f_reshape([-1])?.f_split(elements as i64, 0)
}

fn data_of(tensor: &Tensor) -> Result<Vec<u8>, TchError> {
    let mut data = vec![0; tensor.numel() * tensor.kind().elt_size_in_bytes()];
    tensor.f_copy_data_u8(&mut data, tensor.numel())?;
    Ok(data)
}

/// Returns the whole [`SafetensorsFile`] of `state` and `metadata`.
pub fn to_safetensors(
    state: &[(String, Tensor)],
    metadata: &BTreeMap<String, String>,
) -> Result<Vec<u8>, EncodeError> {
    let pieces = SafetensorsFile::new(state, metadata)?.into_pieces();
    Ok(pieces.collect::<Result<Vec<_>, _>>()?.concat())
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
    fn a_large_tensor_is_copied_piece_by_piece() {
        let elements = PIECE_BYTES as i64 / 2 + 3;
        let mut large = Tensor::arange(elements, tch::kind::FLOAT_CPU);
        let empty = Tensor::zeros([0, 2], tch::kind::FLOAT_CPU);
        let state = [("large", large.shallow_clone()), ("empty", empty)];
        let state = state.map(|(name, tensor)| (name.to_owned(), tensor));
        let file = SafetensorsFile::new(&state, &BTreeMap::new()).unwrap();
        let announced = file.bytes();
        let mut pieces = file.into_pieces().map(Result::unwrap);
        let mut bytes = [pieces.next().unwrap(), pieces.next().unwrap()].concat();
        // Only the pieces that have not been requested yet see this change.
        let _ = large.neg_();
        let rest = Vec::from_iter(pieces);
        assert!(rest.iter().all(|piece| piece.len() <= PIECE_BYTES));
        bytes.extend(rest.concat());
        assert_eq!(bytes.len() as u64, announced);
        let _ = large.narrow(0, 0, PIECE_BYTES as i64 / 4).neg_();
        assert!(BTreeMap::from_iter(parse(&bytes).unwrap())["large"].equal(&large));
    }

    #[test]
    fn names_are_unique() {
        let twice = ["a", "a"].map(|name| (name.to_owned(), Tensor::from(1f32)));
        let error = to_safetensors(&twice, &BTreeMap::new()).unwrap_err();
        assert_eq!(error.to_string(), "the name a is taken");
    }
}
