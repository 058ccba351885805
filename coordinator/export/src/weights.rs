//! The tensors and metadata of a safetensors file.

use std::collections::BTreeMap;

use ::half::f16;
use ::safetensors::tensor::{Dtype, Metadata, SafeTensors};
use models::graph::METADATA_KEY;
use models::preprocessing::{Preprocessing, UnknownValue};
use models::{Architecture, Model, Role, state_dict};
use protocol::{Objective, OutputStats};

use crate::ExportError;

/// A float32 tensor in row-major order.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Tensor {
    pub(crate) shape: Vec<usize>,
    pub(crate) values: Vec<f32>,
}

impl Tensor {
    /// The transpose of the matrix whose rows are the first axis, and whose columns are all other axes.
    pub(crate) fn transposed(&self) -> Self {
        let (rows, columns) = (self.shape[0], self.shape[1..].iter().product());
        let mut values = Vec::with_capacity(self.values.len());
        for column in 0..columns {
            values.extend(self.values[column..].iter().step_by(columns));
        }
        let shape = vec![columns, rows];
        Self { shape, values }
    }
}

/// A tensor of any dtype, as the file stores it.
#[derive(Debug, Clone)]
pub(crate) struct Stored {
    pub(crate) dtype: Dtype,
    pub(crate) shape: Vec<usize>,
    pub(crate) bytes: Vec<u8>,
}

#[derive(Debug)]
pub(crate) struct Weights {
    pub(crate) tensors: BTreeMap<String, Stored>,
    pub(crate) metadata: BTreeMap<String, String>,
}

impl Weights {
    pub(crate) fn parse(file: &[u8]) -> Result<Self, ExportError> {
        let damaged =
            |error: ::safetensors::SafeTensorError| ExportError::Damaged(error.to_string());
        let (_, header): (usize, Metadata) = SafeTensors::read_metadata(file).map_err(damaged)?;
        let views = SafeTensors::deserialize(file).map_err(damaged)?;
        let tensors = views.iter().map(|(name, view)| {
            let stored = Stored {
                dtype: view.dtype(),
                shape: view.shape().to_vec(),
                bytes: view.data().to_vec(),
            };
            (name.to_owned(), stored)
        });
        let metadata = header.metadata().clone().unwrap_or_default();
        Ok(Self {
            tensors: tensors.collect(),
            metadata: metadata.into_iter().collect(),
        })
    }

    pub(crate) fn to_bytes(&self) -> Vec<u8> {
        let entries = self.tensors.iter();
        let entries = entries.map(|(name, stored)| (name, stored.dtype, stored.shape.clone()));
        let (mut file, ranges) = weight_files::lay_out_safetensors(entries, &self.metadata);
        for (stored, range) in self.tensors.values().zip(ranges) {
            file[range].copy_from_slice(&stored.bytes);
        }
        file
    }

    /// Checks that the tensors are the float32 state dict of this architecture.
    pub(crate) fn check(
        &self,
        architecture: &Architecture,
        classes: usize,
    ) -> Result<(), ExportError> {
        let shapes = self.tensors.iter();
        let shapes = shapes.map(|(name, stored)| (name.clone(), stored.shape.clone()));
        state_dict::check(architecture, classes, &shapes.collect())
            .map_err(|mismatches| ExportError::Network(mismatches.to_string()))?;
        for expected in architecture.tensors(classes) {
            if !matches!(expected.role, Role::BatchCounter | Role::IntegerBuffer)
                && let dtype = self.tensors[&expected.name].dtype
                && dtype != Dtype::F32
            {
                let (tensor, found) = (expected.name, format!("{dtype:?}"));
                return Err(ExportError::Dtype { tensor, found });
            }
        }
        Ok(())
    }

    /// A tensor of the state dict. [`Self::check`] has established that it exists and is float32.
    pub(crate) fn tensor(&self, name: &str) -> Tensor {
        let stored = &self.tensors[name];
        let (shape, values) = (stored.shape.clone(), stored.to_f32());
        Tensor { shape, values }
    }

    /// Returns the model that the metadata holds or names. Files that predate `--model` name none, and hold a
    /// ResNet18.
    pub(crate) fn model(&self) -> Result<Model, ExportError> {
        if let Some(json) = self.metadata.get(METADATA_KEY) {
            return Model::import(json).map_err(ExportError::Damaged);
        }
        let Some(name) = self.metadata.get("model") else {
            return Ok(Model::default());
        };
        Model::named(name).ok_or_else(|| unknown("model", name))
    }

    /// Returns the objective, and the statistics of each of the `count` outputs. Classes have them only with a threshold.
    pub(crate) fn objective(
        &self,
        count: usize,
    ) -> Result<(Objective, Vec<OutputStats>), ExportError> {
        let key = Objective::METADATA_KEY;
        let objective = match self.metadata.get(key) {
            Some(name) => Objective::named(name).ok_or_else(|| unknown(key, name))?,
            None => Objective::default(),
        };
        let key = OutputStats::METADATA_KEY;
        if objective.has_classes() && !self.metadata.contains_key(key) {
            return Ok((objective, Vec::new()));
        }
        let outputs: Vec<OutputStats> = self.metadata_value(key)?;
        if outputs.len() != count {
            let what = format!("its length is {} instead of {count}", outputs.len());
            return Err(ExportError::Metadata { key, what });
        }
        Ok((objective, outputs))
    }

    pub(crate) fn preprocessing(&self) -> Result<Preprocessing, ExportError> {
        self.metadata
            .get("image_size")
            .ok_or_else(|| invalid("image_size", "the key is missing"))?;
        let read = Preprocessing::from_metadata(|key| self.metadata.get(key));
        read.map_err(|UnknownValue { key, value }| match key {
            "image_size" => invalid(key, format!("it is {}", value.trim())),
            _ => unknown(key, &value),
        })
    }

    /// Parses the metadata entry `key` as a number. Returns `None` if it is absent, as in files of older
    /// runs.
    pub(crate) fn optional_number(&self, key: &'static str) -> Result<Option<f64>, ExportError> {
        let present = self.metadata.contains_key(key);
        present.then(|| self.metadata_value(key)).transpose()
    }

    /// Parses the metadata entry `key` as JSON.
    pub(crate) fn metadata_value<T: serde::de::DeserializeOwned>(
        &self,
        key: &'static str,
    ) -> Result<T, ExportError> {
        let text = self.metadata.get(key);
        let text = text.ok_or_else(|| invalid(key, "the key is missing"))?;
        serde_json::from_str(text).map_err(|error| invalid(key, error))
    }
}

fn invalid(key: &'static str, what: impl ToString) -> ExportError {
    let what = what.to_string();
    ExportError::Metadata { key, what }
}

fn unknown(key: &'static str, value: &str) -> ExportError {
    invalid(key, format!("`{value}` is unknown"))
}

impl Stored {
    /// Converts a float32 tensor to float16, and leaves any other as it is.
    pub(crate) fn halve(&mut self, name: &str) -> Result<(), ExportError> {
        if self.dtype == Dtype::F32 {
            self.bytes = f16_bytes(name, &self.to_f32())?;
            self.dtype = Dtype::F16;
        }
        Ok(())
    }

    fn to_f32(&self) -> Vec<f32> {
        let (elements, _) = self.bytes.as_chunks::<4>();
        elements.iter().copied().map(f32::from_le_bytes).collect()
    }
}

/// Encodes `values` as little-endian float32.
pub(crate) fn f32_bytes(values: &[f32]) -> Vec<u8> {
    let elements: Vec<[u8; 4]> = values.iter().map(|value| value.to_le_bytes()).collect();
    elements.into_flattened()
}

/// Encodes `values` as little-endian float16. Infinities and NaNs are kept, and an overflow is an error.
pub(crate) fn f16_bytes(tensor: &str, values: &[f32]) -> Result<Vec<u8>, ExportError> {
    let mut bytes = Vec::with_capacity(2 * values.len());
    for value in values {
        let half = f16::from_f32(*value);
        if half.is_infinite() && value.is_finite() {
            let (tensor, value) = (tensor.to_owned(), *value);
            return Err(ExportError::TooLarge { tensor, value });
        }
        bytes.extend(half.to_le_bytes());
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_rounded_and_one_that_overflows_is_named() {
        // 65504 is the largest float16. 1 + 2^-11 is a tie, which rounds to even.
        let values = [1.0, 65504.0, 1.0 + 1.0 / 2048.0, f32::INFINITY];
        let fits = f16_bytes("fc.bias", &values).unwrap();
        assert_eq!(fits, [0x00, 0x3c, 0xff, 0x7b, 0x00, 0x3c, 0x00, 0x7c]);
        let error = f16_bytes("fc.bias", &[0.0, -70000.0])
            .unwrap_err()
            .to_string();
        assert!(error.contains("fc.bias has the value -70000"), "{error}");
    }
}
