//! The trained model as an ONNX file, with one of two interfaces.
//!
//! ```text
//! Images:  images [N, H, W, 3] ─▶ resize, normalize ─▶ network ──▶ activation ─▶ predictions
//! Tensors:   input  [N, C, H, W] ───────────────────────▶ network ──▶ logits or values
//! ```

mod graph;
mod images;
mod multilayer;
mod network;
mod proto;
mod resize;

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use models::graph::METADATA_KEY;
use prost::Message;
use protocol::Objective;

use self::graph::{Dim, Graph};
use self::proto::{ModelProto, OperatorSetIdProto, StringStringEntryProto, element};
use crate::{Dtype, Ensemble, ExportError, Interface, Trained};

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
        Ok(self.encode(graph, self.model.title(), interface))
    }

    /// Returns the file of a `graph` with this model's metadata, for the `network` with this title.
    fn encode(&self, graph: Graph, network: &str, interface: Interface) -> Vec<u8> {
        let ([_, outputs], raw) = (self.objective.output_nouns(), head_output(self));
        // The graph does not output features, so the class centroids and their threshold are of no use.
        let mut metadata = self.metadata();
        metadata.retain(|key, _| !matches!(key.as_str(), "known" | "unknown_below" | METADATA_KEY));
        let entry = |(key, value)| StringStringEntryProto { key, value };
        let model = ModelProto {
            ir_version: IR_VERSION,
            producer_name: "finetune".to_owned(),
            producer_version: env!("CARGO_PKG_VERSION").to_owned(),
            doc_string: match interface {
                Interface::Images => {
                    format!("{network} with its preprocessing: images in, {outputs} out")
                }
                Interface::Tensors => format!("{network}: normalised tensors in, {raw} out"),
            },
            graph: Some(graph.proto),
            opset_import: vec![OperatorSetIdProto {
                domain: Some(String::new()),
                version: OPERATOR_SET,
            }],
            metadata_props: metadata.into_iter().map(entry).collect(),
        };
        model.encode_to_vec()
    }
}

impl Ensemble {
    /// The serialized ONNX model, with the inputs and outputs of [`Interface::Images`]. No member may be
    /// [exported](Trained::is_exported).
    pub fn to_onnx(&self, dtype: Dtype) -> Result<Vec<u8>, ExportError> {
        let (mut graph, mut terms) = (Graph::new("ensemble", Dtype::F32), Vec::new());
        let takes = |member: &Trained| {
            (
                member
                    .preprocessing
                    .bands
                    .count()
                    .map(|_| member.preprocessing.bands),
                member.preprocessing.intensity_range.is_fixed(),
            )
        };
        if self
            .members()
            .any(|member| takes(member) != takes(self.first()))
        {
            return Err(ExportError::DifferentInputs);
        }
        images::input(&mut graph, &self.first().preprocessing);
        for (index, (weight, member)) in self.members.iter().enumerate() {
            let (mut own, prefix) = (Graph::new("", dtype), format!("members.{index}."));
            let head = images::head(&mut own, member)?;
            own.floats("member.weight", &[1], &[*weight as f32]);
            let term = own.node("weighted", "Mul", &[&head, "member.weight"], &[]);
            graph.include(own, &prefix, images::INPUT);
            terms.push(prefix + &term);
        }
        let (first, terms) = (
            self.first(),
            Vec::from_iter(terms.iter().map(String::as_str)),
        );
        let sum = graph.node(head_output(first), "Sum", &terms, &[]);
        images::predictions(&mut graph, first, sum)?;
        Ok(first.encode(
            graph,
            &format!("An ensemble of {} models", terms.len()),
            Interface::Images,
        ))
    }
}

/// Returns the metadata of an ONNX `file`, or `None` if it is no such file.
pub fn metadata(file: &[u8]) -> Option<BTreeMap<String, String>> {
    /// A [`ModelProto`] whose graph is skipped.
    #[derive(Message)]
    struct Described {
        #[prost(message, repeated, tag = "14")]
        metadata_props: Vec<StringStringEntryProto>,
    }
    let entries = Described::decode(file).ok()?.metadata_props.into_iter();
    Some(entries.map(|entry| (entry.key, entry.value)).collect())
}

fn head_output(trained: &Trained) -> &'static str {
    match trained.objective {
        Objective::SingleLabel | Objective::MultiLabel => "logits",
        Objective::Regression => "values",
    }
}

/// Declares an output with a column for each class, label or target.
fn output_columns(graph: &mut Graph, trained: &Trained, name: &str, data_type: i32) {
    let shape = [N, Dim::Fixed(trained.classes.len())];
    graph.output(name, data_type, &shape, "in the order of `classes`");
}

fn tensors(graph: &mut Graph, trained: &Trained) -> Result<(), ExportError> {
    let input = trained.preprocessing.input_shape();
    let [height, width] = input.size.sides().map(|side| Dim::Fixed(side as usize));
    let doc = match trained.preprocessing.reads_measurements() {
        true => {
            "the `bands`, scaled from their `intensity_range` to 0 to 1, resized, minus `mean`, divided by `std`, which repeat"
        }
        false => "RGB, resized, divided by 255, minus `mean`, divided by `std`",
    };
    let shape = [N, Dim::Fixed(input.channels), height, width];
    graph.input("input", element::FLOAT, &shape, doc);
    let head = network::add(graph, trained, "input")?;
    output_columns(graph, trained, &head, element::FLOAT);
    Ok(())
}
