//! An entry of the model registry.

use std::fmt;

use protocol::ImageSize;

use crate::architecture::{Architecture, InputShape};
use crate::graph::Graph;
use crate::role::Role;

/// The image size for questions whose answer does not depend on it. Every model accepts it.
const USUAL_SIZE: u32 = 224;

/// A model that `--model` can name.
#[derive(Clone, Copy)]
pub struct Model(pub(crate) &'static Spec);

/// What the file of a family declares about each of its models.
pub(crate) struct Spec {
    /// The name of the architecture in timm.
    pub(crate) name: &'static str,
    /// The name in a sentence.
    pub(crate) title: &'static str,
    pub(crate) definition: Definition,
    /// The side of a patch, for a model with position embeddings.
    pub(crate) patch_size: Option<u32>,
    pub(crate) pretrained: Option<Pretrained>,
    pub(crate) fine_tuning: FineTuning,
    /// The time of a forward pass at 224 px on a CPU, relative to that of MobileNetV3.
    pub(crate) cost: f64,
}

pub(crate) enum Definition {
    /// Builds the architecture for RGB images of a size.
    BuiltIn(fn(ImageSize) -> Architecture),
    Exported(&'static Graph),
}

/// The default pretrained weights of a model: `model.safetensors` in a repository of timm on the Hugging Face Hub.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Pretrained {
    /// The name of the repository below `timm/`: the architecture and a tag.
    pub name: &'static str,
    /// The checksum of the file. Without one, the weights are not downloaded automatically.
    pub sha256: Option<&'static str>,
    /// The size of the file with that checksum, if it is known.
    pub bytes: Option<u64>,
    /// A commit of the repository that has this file, in case its main branch changes.
    pub commit: Option<&'static str>,
    /// The SPDX identifier of the weights' licence.
    pub licence: &'static str,
    /// The name under which torchvision stores the same weights. torchvision then loads fine-tuned weights too.
    pub torchvision_file: Option<&'static str>,
}

impl Pretrained {
    /// Describes weights under the Apache licence, without a pinned commit or a copy in torchvision.
    pub(crate) const fn apache(
        name: &'static str,
        sha256: Option<&'static str>,
        bytes: Option<u64>,
    ) -> Self {
        Self {
            name,
            sha256,
            bytes,
            commit: None,
            licence: "Apache-2.0",
            torchvision_file: None,
        }
    }

    /// The name under which the download is stored.
    pub fn file_name(&self) -> String {
        format!("{}.safetensors", self.name)
    }

    /// The address of the file at a branch or commit.
    pub fn url(&self, revision: &str) -> String {
        let name = self.name;
        format!("https://huggingface.co/timm/{name}/resolve/{revision}/model.safetensors")
    }
}

/// The fine-tuning hyperparameters that differ between model families, such as ResNet and ConvNeXt.
/// `--recipe finetune` and `--recipe auto` take their defaults from them.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct FineTuning {
    /// The number of leading stages that stay frozen. `--recipe transfer` uses it too.
    pub frozen_stages: usize,
    /// The learning rate of all stages that are trained, and of the classifier.
    pub lr: f64,
    /// The number of epochs after the linear probe.
    pub epochs: u32,
    /// The base learning rate for full fine-tuning, which `--recipe auto` uses. The head trains at this rate.
    pub all_layers_lr: f64,
    /// The layer-wise learning rate decay for full fine-tuning, as timm's `--layer-decay`.
    pub layer_decay: f64,
}

impl Model {
    /// The name of the architecture in timm, such as `resnet18`, or `TITLE@CHECKSUM` for an exported model.
    pub fn name(self) -> &'static str {
        self.0.name
    }

    /// The name in a sentence, such as `ResNet18`.
    pub fn title(self) -> &'static str {
        self.0.title
    }

    pub fn pretrained(self) -> Option<Pretrained> {
        self.0.pretrained
    }

    pub fn fine_tuning(self) -> FineTuning {
        self.0.fine_tuning
    }

    /// The time of a forward pass at 224 px on a CPU, relative to that of MobileNetV3.
    pub fn cost(self) -> f64 {
        self.0.cost
    }

    /// The side of a patch, for a model with position embeddings. Such a model takes images of one size only, which
    /// must be a multiple of it.
    pub fn patch_size(self) -> Option<u32> {
        self.0.patch_size
    }

    /// The network for inputs of this shape. An exported model has only one.
    pub fn architecture(self, input: impl Into<InputShape>) -> Architecture {
        let InputShape { channels, size } = input.into();
        match self.0.definition {
            Definition::BuiltIn(build) => build(size).with_channels(channels),
            Definition::Exported(graph) => Architecture::from_graph(graph),
        }
    }

    /// The graph of an exported model, or `None` for a built-in one.
    pub fn graph(self) -> Option<&'static Graph> {
        match self.0.definition {
            Definition::BuiltIn(_) => None,
            Definition::Exported(graph) => Some(graph),
        }
    }

    /// The names of the parameter groups, from the input to the classifier.
    pub fn groups(self) -> Vec<String> {
        self.architecture(USUAL_SIZE).groups()
    }

    pub fn has_batch_norm(self) -> bool {
        let tensors = self.architecture(USUAL_SIZE).backbone_tensors();
        (tensors.iter()).any(|tensor| tensor.role == Role::RunningStatistic)
    }

    /// Whether BatchNorm fails to train on a single image of this size, because a feature map has only one pixel. It
    /// never does in an exported model, whose interpreter uses the running statistics for such a map.
    pub fn lacks_variance_at(self, input: impl Into<InputShape>) -> bool {
        let input = input.into();
        self.graph().is_none()
            && self.has_batch_norm()
            && self.architecture(input).last_size(input).area() == 1
    }
}

impl PartialEq for Model {
    fn eq(&self, other: &Self) -> bool {
        self.name() == other.name()
    }
}

impl Eq for Model {}

impl fmt::Debug for Model {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}
