//! The structure of a network:
//!
//! ```text
//! image ─▶ stages ─▶ feature map ─▶ pool ─▶ pre_logits ─▶ features ─▶ classifier ─▶ logits
//! ```

use crate::graph::Graph;
use crate::layer::Layer;

/// A network for images of one size and any number of classes.
#[derive(Debug, Clone, PartialEq)]
pub struct Architecture {
    /// The backbone, from the input on.
    pub stages: Vec<Stage>,
    pub pool: Pool,
    /// The layers between pooling and the classifier. Their parameters belong to the last stage.
    pub pre_logits: Vec<Layer>,
    /// The number of inputs of the classifier.
    pub features: usize,
    /// The name of the classifier, a linear layer, such as `fc` or `head.fc`.
    pub classifier: &'static str,
}

/// A part of the backbone. It is a parameter group, the unit of freezing, and a possible boundary of the feature
/// cache.
#[derive(Debug, Clone, PartialEq)]
pub struct Stage {
    pub name: String,
    pub layers: Vec<Layer>,
}

impl Stage {
    pub(crate) fn new(name: impl Into<String>, layers: Vec<Layer>) -> Self {
        Self {
            name: name.into(),
            layers,
        }
    }
}

/// How the last feature map becomes one vector.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Pool {
    /// Global average pooling.
    Mean,
    /// The first token of the sequence.
    ClassToken,
}

impl Architecture {
    pub(crate) fn from_graph(graph: &'static Graph) -> Self {
        let stages = graph.stages.iter().enumerate();
        let stages = stages
            .map(|(index, stage)| Stage::new(&stage.name, vec![Layer::Exported(graph, index)]));
        Self {
            stages: stages.collect(),
            pool: Pool::Mean,
            pre_logits: Vec::new(),
            features: graph.features,
            classifier: &graph.classifier,
        }
    }

    /// The names of the parameter groups: one for each stage, then one for the classifier.
    pub fn groups(&self) -> Vec<String> {
        let stages = self.stages.iter().map(|stage| stage.name.clone());
        let head = self.classifier.split('.').take(1).map(str::to_owned);
        stages.chain(head).collect()
    }

    /// The names of the classifier's weight and bias.
    pub fn classifier_names(&self) -> [String; 2] {
        ["weight", "bias"].map(|part| format!("{}.{part}", self.classifier))
    }
}
