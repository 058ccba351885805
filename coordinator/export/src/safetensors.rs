//! Writes a safetensors file (<https://github.com/huggingface/safetensors#format>): the length of the header, the
//! header as JSON, and the tensors. The `safetensors` crate is not used for writing, because the order of its
//! metadata differs between processes.

use std::cmp::Reverse;

use ::safetensors::tensor::Dtype as StoredDtype;
use serde_json::{Map, Value, json};

use crate::weights::{Stored, f16_bytes};
use crate::{Dtype, ExportError, Trained};

/// The header is padded to a multiple of this many bytes.
const ALIGNMENT: usize = 8;

impl Trained {
    /// The state dict under timm's names, with the classes and the preprocessing in the metadata.
    pub fn to_safetensors(&self, dtype: Dtype) -> Result<Vec<u8>, ExportError> {
        let mut tensors = Vec::new();
        let head = self.architecture.classifier_names();
        for (name, stored) in &self.weights.tensors {
            let dtype = if head.contains(name) {
                self.head_dtype(dtype)
            } else {
                dtype
            };
            tensors.push((name, &stored.shape, converted(name, stored, dtype)?));
        }
        // Sorting by element size, widest first, aligns every tensor to its dtype.
        tensors.sort_by_key(|(_, _, (width, ..))| Reverse(*width));
        let mut header = Map::new();
        let metadata: Map<String, Value> = self
            .metadata()
            .into_iter()
            .map(|(key, text)| (key, text.into()))
            .collect();
        header.insert("__metadata__".to_owned(), metadata.into());
        let mut end = 0;
        for (name, shape, (_, dtype_name, bytes)) in &tensors {
            let start = end;
            end += bytes.len();
            let entry = json!({"dtype": dtype_name, "shape": shape, "data_offsets": [start, end]});
            header.insert((*name).clone(), entry);
        }
        let mut header = Value::Object(header).to_string().into_bytes();
        header.resize(header.len().next_multiple_of(ALIGNMENT), b' ');
        let mut file = Vec::with_capacity(ALIGNMENT + header.len() + end);
        file.extend((header.len() as u64).to_le_bytes());
        file.extend(header);
        for (_, _, (_, _, bytes)) in tensors {
            file.extend(bytes);
        }
        Ok(file)
    }
}

/// The element size in bytes, the name of the dtype, and the data of a tensor after conversion.
fn converted(
    name: &str,
    stored: &Stored,
    dtype: Dtype,
) -> Result<(usize, String, Vec<u8>), ExportError> {
    Ok(match (stored.dtype, dtype) {
        (StoredDtype::F32, Dtype::F16) => {
            (2, "F16".to_owned(), f16_bytes(name, &stored.to_f32(name)?)?)
        }
        (unchanged, _) => (
            unchanged.bitsize() / 8,
            format!("{unchanged:?}"),
            stored.bytes.clone(),
        ),
    })
}
