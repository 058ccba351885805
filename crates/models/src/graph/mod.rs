//! The architecture of an exported model: stages of ATen operators, which `finetune_rs.exporter` writes as JSON.
//!
//! The JSON is untrusted input. [`Graph::parse`] checks it in `validate`, and prepares it for the worker's
//! interpreter in `optimize`. `docs/reference/exported-models.md` lists the limits that users meet.

mod optimize;
mod program;
mod validate;

#[cfg(test)]
mod tests;

use data_encoding::BASE64;
pub use program::{ATTENTION, Argument, BATCH_NORM, Dtype, Fusion, LINEAR, Node, Reference};
use serde::{Deserialize, Deserializer};
pub use validate::MAX_ELEMENTS;

use crate::role::Role;

/// The key under which the metadata of a `.safetensors` file holds the JSON.
pub const METADATA_KEY: &str = "architecture";
/// The file beside a run's `config.toml` that holds the JSON.
pub const FILE_NAME: &str = "architecture.json";
/// The version of the format.
const FORMAT: u32 = 1;
/// The size limit of the JSON, which has to fit into one gRPC message.
const MAX_BYTES: usize = 32 << 20;

/// A backbone. It maps images to a feature map `[B, features, H, W]`, which is averaged for the classifier.
#[derive(Debug, PartialEq, Deserialize)]
pub struct Graph {
    pub name: String,
    /// The size of the images with which the model was traced.
    pub image_size: protocol::ImageSize,
    /// Whether the model takes other sizes too.
    pub resizable: bool,
    pub features: usize,
    /// The name that the classifier gets in the state dict.
    pub classifier: String,
    /// The floating-point operations of one image's forward pass.
    pub flops: u64,
    /// Why the model fails under autocast, if it did so in the exporter's trial.
    pub autocast_error: Option<String>,
    pub constants: Vec<Constant>,
    pub stages: Vec<TracedStage>,
    /// The JSON that this was parsed from.
    #[serde(skip)]
    pub json: String,
}

/// A tensor that is not part of the state dict, such as a non-persistent buffer.
#[derive(Debug, PartialEq, Deserialize)]
pub struct Constant {
    pub shape: Vec<usize>,
    /// Whether the values are int64 rather than float32.
    pub integer: bool,
    /// The values in row-major order, little-endian.
    #[serde(deserialize_with = "base64")]
    pub data: Vec<u8>,
}

/// A function from one tensor to another, both with the batch as their first dimension.
#[derive(Debug, PartialEq, Deserialize)]
pub struct TracedStage {
    pub name: String,
    /// The entries of the state dict that belong to this parameter group.
    pub tensors: Vec<Entry>,
    /// The number of values that the backward pass keeps for one image of the traced size.
    pub activations: usize,
    /// The nodes in train mode. The last one yields the output.
    pub train: Vec<Node>,
    /// The nodes in eval mode.
    pub eval: Vec<Node>,
}

#[derive(Debug, PartialEq, Deserialize)]
pub struct Entry {
    pub name: String,
    pub shape: Vec<usize>,
    pub role: Role,
}

impl Graph {
    /// Parses and validates an architecture.
    ///
    /// # Errors
    /// One line that names the cause. It may quote the input.
    pub fn parse(json: &str) -> Result<Self, String> {
        #[derive(Deserialize)]
        struct Version {
            format: u32,
        }
        if json.len() > MAX_BYTES {
            return Err(format!(
                "the architecture exceeds the limit of {} MiB",
                MAX_BYTES >> 20
            ));
        }
        let damaged = |error| format!("the architecture is damaged: {error}");
        let Version { format } = serde_json::from_str(json).map_err(damaged)?;
        if format != FORMAT {
            return Err(format!(
                "the architecture has format {format}, and this version reads format {FORMAT}; upgrade, or export the model again"
            ));
        }
        let mut graph: Self = serde_json::from_str(json).map_err(damaged)?;
        validate::graph(&graph)?;
        for stage in &mut graph.stages {
            optimize::program(&mut stage.train);
            optimize::program(&mut stage.eval);
        }
        graph.json = json.to_owned();
        Ok(graph)
    }
}

fn base64<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<u8>, D::Error> {
    let text = String::deserialize(from)?;
    BASE64
        .decode(text.as_bytes())
        .map_err(serde::de::Error::custom)
}
