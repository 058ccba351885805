//! The structure of a network:
//!
//! ```text
//! image ─▶ stages ─▶ feature map ─▶ pool ─▶ pre_logits ─▶ features ─▶ classifier ─▶ logits
//! ```

use protocol::ImageSize;

use crate::graph::Graph;
use crate::layer::{Branch, Conv, ConvBn, Layer};

/// The shape of a network's input, without the batch dimension.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct InputShape {
    pub channels: usize,
    pub size: ImageSize,
}

impl InputShape {
    /// Returns the shape of a batch in memory, `[images, height, width, channels]`.
    pub fn channels_last(self, images: i64) -> [i64; 4] {
        [
            images,
            self.size.height.into(),
            self.size.width.into(),
            self.channels as i64,
        ]
    }
}

/// An RGB square with this side.
impl From<u32> for InputShape {
    fn from(side: u32) -> Self {
        Self {
            channels: 3,
            size: side.into(),
        }
    }
}

/// A network for images of one size and any number of classes.
#[derive(Debug, Clone, PartialEq)]
pub struct Architecture {
    /// The backbone, from the input on.
    pub stages: Vec<BackboneStage>,
    pub pool: Pool,
    /// The layers between pooling and the classifier. Their parameters belong to the last stage.
    pub pre_logits: Vec<Layer>,
    /// The number of pooled features. They are the inputs of the classifier, unless there are taps.
    pub features: usize,
    /// The blocks that a multilayer head reads besides those features.
    pub taps: Vec<Tap>,
    /// The name of the classifier, a linear layer, such as `fc` or `head.fc`.
    pub classifier: &'static str,
}

/// A part of the backbone. It is a parameter group, the unit of freezing, and a possible boundary of the feature
/// cache.
#[derive(Debug, Clone, PartialEq)]
pub struct BackboneStage {
    pub name: String,
    pub layers: Vec<Layer>,
}

impl BackboneStage {
    pub(crate) fn new(name: impl Into<String>, layers: Vec<Layer>) -> Self {
        Self {
            name: name.into(),
            layers,
        }
    }
}

/// A block whose output a multilayer head reads.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Tap {
    /// The name of the block's module in timm.
    pub module: String,
    /// The number of the backbone's layers up to and including the block.
    pub depth: usize,
    pub channels: usize,
    /// The rows and columns of its feature map, or of its patches.
    pub size: ImageSize,
    pub has_class_token: bool,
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
        let stages = stages.map(|(index, stage)| {
            BackboneStage::new(&stage.name, vec![Layer::Exported(graph, index)])
        });
        Self {
            stages: stages.collect(),
            pool: Pool::Mean,
            pre_logits: Vec::new(),
            features: graph.features,
            taps: Vec::new(),
            classifier: &graph.classifier,
        }
    }

    /// Makes the first convolution take `channels`, as timm's `in_chans` does.
    pub(crate) fn with_channels(mut self, channels: usize) -> Self {
        if let Some(Layer::Conv(conv) | Layer::ConvBn(ConvBn { conv, .. })) =
            self.stages[0].layers.first_mut()
        {
            conv.input = channels;
        }
        self
    }

    /// The convolution that takes the image, unless the model is an exported one.
    pub fn first_conv(&self) -> Option<&Conv> {
        match self.stages.first()?.layers.first()? {
            Layer::Conv(conv) | Layer::ConvBn(ConvBn { conv, .. }) => Some(conv),
            _ => None,
        }
    }

    /// The rows and columns of patches, for a model with position embeddings.
    pub fn patch_grid(&self) -> Option<ImageSize> {
        self.stages
            .first()?
            .layers
            .iter()
            .find_map(|layer| match layer {
                Layer::Tokens(tokens) => Some(tokens.grid),
                _ => None,
            })
    }

    /// The layers of all stages, from the input on.
    pub fn backbone_layers(&self) -> impl Iterator<Item = &Layer> {
        self.stages.iter().flat_map(|stage| &stage.layers)
    }

    /// The residual branches of a built-in model, from the input on.
    pub fn branches(&self) -> impl Iterator<Item = &Branch> {
        self.backbone_layers().filter_map(|layer| match layer {
            Layer::Residual(_, branch) => Some(branch),
            Layer::ResNetBlock(block) => Some(&block.branch),
            _ => None,
        })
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
