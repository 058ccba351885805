//! The trained model as an ONNX file, with one of two interfaces.
//!
//! ```text
//! Images:  images [N, H, W, 3] ─▶ resize, normalize ─▶ network ──▶ softmax ─▶ probabilities, class
//! Tensors:   input  [N, 3, S, S] ───────────────────────▶ network ──▶ logits
//! ```

mod graph;
mod images;
mod network;
mod proto;
mod resize;

#[cfg(test)]
mod tests;

use models::graph::METADATA_KEY;
use prost::Message;

use self::graph::{Dim, Graph};
use self::proto::{ModelProto, OperatorSetIdProto, StringStringEntryProto, element};
use crate::{Dtype, ExportError, Interface, Trained};

/// The oldest operator set in which Resize has `antialias`, which is needed to match Pillow.
const OPERATOR_SET: i64 = 18;
/// The IR version that was released together with [`OPERATOR_SET`].
const IR_VERSION: i64 = 8;

/// The batch dimension.
const N: Dim = Dim::Dynamic("N");

impl Trained {
    /// The serialized ONNX model. Its inputs and outputs do not depend on `dtype`. The backbone of an
    /// [exported](Self::is_exported) model is only a placeholder.
    pub fn to_onnx(&self, interface: Interface, dtype: Dtype) -> Result<Vec<u8>, ExportError> {
        let mut graph = Graph::new(self.model.name(), dtype);
        match interface {
            Interface::Images => images::add(&mut graph, self)?,
            Interface::Tensors => tensors(&mut graph, self)?,
        }
        let network = self.model.title();
        let entry = |(key, value)| StringStringEntryProto { key, value };
        let model = ModelProto {
            ir_version: IR_VERSION,
            producer_name: "finetune".to_owned(),
            producer_version: env!("CARGO_PKG_VERSION").to_owned(),
            doc_string: match interface {
                Interface::Images => {
                    format!("{network} with its preprocessing: images in, classes out")
                }
                Interface::Tensors => format!("{network}: normalised tensors in, logits out"),
            },
            graph: Some(graph.finish()),
            opset_import: vec![OperatorSetIdProto {
                domain: Some(String::new()),
                version: OPERATOR_SET,
            }],
            // The graph does not output features, so the class centroids and their threshold are of no use.
            metadata_props: (self.metadata().into_iter())
                .filter(|(key, _)| {
                    !matches!(key.as_str(), "known" | "unknown_below" | METADATA_KEY)
                })
                .map(entry)
                .collect(),
        };
        Ok(model.encode_to_vec())
    }
}

fn tensors(graph: &mut Graph, trained: &Trained) -> Result<(), ExportError> {
    let size = Dim::Fixed(trained.image_size);
    graph.input(
        "input",
        element::FLOAT,
        &[N, Dim::Fixed(3), size, size],
        "RGB, resized, divided by 255, minus `mean`, divided by `std`",
    );
    let logits = network::add(graph, trained, "input")?;
    let classes = Dim::Fixed(trained.classes.len());
    graph.output(
        &logits,
        element::FLOAT,
        &[N, classes],
        "in the order of `classes`",
    );
    Ok(())
}
