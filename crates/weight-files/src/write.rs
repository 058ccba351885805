//! Writes the `.safetensors` format: an 8-byte header length, a JSON header and the data
//! (<https://github.com/huggingface/safetensors#format>). The `safetensors` crate is not used for writing, because it
//! keeps metadata in a hash map, which makes its output nondeterministic.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::Range;

use safetensors::tensor::Dtype;
use serde_json::json;

use crate::METADATA;

/// Lays out a file for tensors with these distinct names, dtypes and shapes. Returns the file, and for each tensor the
/// range into which the caller copies its data.
pub fn lay_out_safetensors<'a>(
    tensors: impl IntoIterator<Item = (&'a String, Dtype, Vec<usize>)>,
    metadata: &BTreeMap<String, String>,
) -> (Vec<u8>, Vec<Range<usize>>) {
    let (mut file, ranges) = safetensors_header(tensors, metadata);
    let end = ranges.iter().map(|range| range.end).max();
    file.resize(end.unwrap_or(file.len()), 0);
    (file, ranges)
}

/// Is like [`lay_out_safetensors`], but returns only the part of the file that precedes the data.
pub fn safetensors_header<'a>(
    tensors: impl IntoIterator<Item = (&'a String, Dtype, Vec<usize>)>,
    metadata: &BTreeMap<String, String>,
) -> (Vec<u8>, Vec<Range<usize>>) {
    let mut tensors = Vec::from_iter(tensors.into_iter().enumerate());
    // Wide dtypes come first, so that every tensor is aligned, as readers that memory-map the file expect.
    tensors.sort_by_key(|(_, (_, dtype, _))| Reverse(dtype.bitsize() / 8));
    let mut header = json!({});
    if !metadata.is_empty() {
        header[METADATA] = json!(metadata);
    }
    let (mut offsets, mut length) = (vec![[0; 2]; tensors.len()], 0);
    for (at, (name, dtype, shape)) in tensors {
        let end = length + shape.iter().product::<usize>() * dtype.bitsize() / 8;
        offsets[at] = [length, end];
        header[name] = json!({"dtype": dtype, "shape": shape, "data_offsets": offsets[at]});
        length = end;
    }
    let mut header = header.to_string().into_bytes();
    header.resize(header.len().next_multiple_of(8), b' ');
    let start = 8 + header.len();
    let prefix = (header.len() as u64).to_le_bytes();
    let ranges = offsets.iter().map(|[from, to]| start + from..start + to);
    ([&prefix[..], &header].concat(), ranges.collect())
}
