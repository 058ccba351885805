//! The state dict of a network: the name, shape, parameter group and initial value of each tensor.

use crate::architecture::Architecture;
use crate::layer::{Conv, ConvBn, Layer, Linear, Tokens};
use crate::role::Role;

/// The standard deviation with which timm initializes linear layers and embeddings.
const SMALL_NORMAL: Init = Init::Normal(0.02);

/// One entry of a state dict.
#[derive(Debug, Clone, PartialEq)]
pub struct TensorSpec {
    pub name: String,
    pub shape: Vec<usize>,
    /// The index of its parameter group in [`Architecture::groups`].
    pub group: usize,
    pub role: Role,
    pub init: Init,
}

impl TensorSpec {
    /// The number of elements.
    pub fn numel(&self) -> usize {
        self.shape.iter().product()
    }
}

/// The distribution of a tensor's initial values.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Init {
    Constant(f64),
    /// A normal distribution around zero with this standard deviation.
    Normal(f64),
    /// A uniform distribution between minus and plus this bound.
    Uniform(f64),
}

impl Architecture {
    /// Every tensor except those of the classifier. Random initial values are drawn in this order.
    pub fn backbone_tensors(&self) -> Vec<TensorSpec> {
        let mut list = List::default();
        for (group, stage) in self.stages.iter().enumerate() {
            list.group = group;
            list.layers(&stage.layers);
        }
        list.layers(&self.pre_logits);
        list.tensors
    }

    /// The whole state dict. The classifier comes last, and is initialized as `torch.nn.Linear` does it.
    pub fn tensors(&self, classes: usize) -> Vec<TensorSpec> {
        let mut list = List {
            tensors: self.backbone_tensors(),
            group: self.stages.len(),
        };
        let inputs = self.classifier_inputs();
        let init = Init::Uniform(1.0 / (inputs as f64).sqrt());
        let [weight, bias] = self.classifier_names();
        list.add(weight, &[classes, inputs], Role::Weight, init);
        list.add(bias, &[classes], Role::Affine, init);
        list.tensors
    }

    /// The number of parameters, including a classifier with `classes` outputs.
    pub fn parameters(&self, classes: usize) -> usize {
        let tensors = self.tensors(classes).into_iter();
        let parameters = tensors.filter(|tensor| tensor.role.is_parameter());
        parameters.map(|tensor| tensor.numel()).sum()
    }
}

#[derive(Default)]
struct List {
    tensors: Vec<TensorSpec>,
    /// The parameter group of the tensors that are added next.
    group: usize,
}

impl List {
    fn add(&mut self, name: String, shape: &[usize], role: Role, init: Init) {
        self.tensors.push(TensorSpec {
            name,
            shape: shape.to_vec(),
            group: self.group,
            role,
            init,
        });
    }

    fn layers(&mut self, layers: &[Layer]) {
        layers.iter().for_each(|layer| self.layer(layer));
    }

    fn layer(&mut self, layer: &Layer) {
        match layer {
            Layer::Conv(conv) => self.conv_with_bias(conv, SMALL_NORMAL),
            Layer::ConvBn(conv) => self.conv_bn(conv),
            Layer::Linear(linear) => self.linear(linear),
            Layer::LayerNorm(norm) => self.norm(&norm.name, norm.channels),
            Layer::Activation(_) => {}
            Layer::LayerScale(scale) => {
                self.affine(&scale.name, "gamma", scale.channels, scale.initial);
            }
            Layer::SqueezeExcite(gate) => {
                for conv in [&gate.reduce, &gate.expand] {
                    self.conv_with_bias(conv, kaiming(conv));
                }
            }
            Layer::Tokens(Tokens { channels, grid }) => {
                for (name, tokens) in [
                    (Tokens::CLASS_TOKEN, 1),
                    (Tokens::POSITIONS, 1 + grid.area()),
                ] {
                    let shape = [1, tokens, *channels];
                    self.add(name.to_owned(), &shape, Role::Embedding, SMALL_NORMAL);
                }
            }
            Layer::Attention(attention) => {
                self.linear(&attention.qkv);
                self.linear(&attention.projection);
            }
            Layer::Exported(graph, stage) => {
                // The zeros are placeholders, which the state dict in the model file overwrites.
                let zeros = Init::Constant(0.0);
                for entry in &graph.stages[*stage].tensors {
                    self.add(entry.name.clone(), &entry.shape, entry.role, zeros);
                }
            }
            Layer::Residual(body, _) => self.layers(body),
            Layer::ResNetBlock(block) => {
                let convs = block.body.iter().chain([&block.last]);
                convs
                    .chain(&block.shortcut)
                    .for_each(|conv| self.conv_bn(conv));
            }
        }
    }

    fn affine(&mut self, layer: &str, part: &str, channels: usize, value: f64) {
        let name = format!("{layer}.{part}");
        self.add(name, &[channels], Role::Affine, Init::Constant(value));
    }

    fn norm(&mut self, name: &str, channels: usize) {
        self.affine(name, "weight", channels, 1.0);
        self.affine(name, "bias", channels, 0.0);
    }

    fn linear(&mut self, linear: &Linear) {
        let (name, shape) = (&linear.name, [linear.output, linear.input]);
        self.add(format!("{name}.weight"), &shape, Role::Weight, SMALL_NORMAL);
        self.affine(name, "bias", linear.output, 0.0);
    }

    fn conv(&mut self, conv: &Conv, init: Init) {
        let inputs = conv.input / conv.groups;
        let shape = [conv.output, inputs, conv.kernel, conv.kernel];
        self.add(format!("{}.weight", conv.name), &shape, Role::Weight, init);
    }

    fn conv_with_bias(&mut self, conv: &Conv, init: Init) {
        self.conv(conv, init);
        self.affine(&conv.name, "bias", conv.output, 0.0);
    }

    fn conv_bn(&mut self, ConvBn { conv, norm, .. }: &ConvBn) {
        self.conv(conv, kaiming(conv));
        self.norm(norm, conv.output);
        for (part, value) in [("running_mean", 0.0), ("running_var", 1.0)] {
            let (name, init) = (format!("{norm}.{part}"), Init::Constant(value));
            self.add(name, &[conv.output], Role::RunningStatistic, init);
        }
        let counter = format!("{norm}.num_batches_tracked");
        self.add(counter, &[], Role::BatchCounter, Init::Constant(0.0));
    }
}

/// Kaiming-normal initialization by fan-out (He et al.: "Delving deep into rectifiers", 2015).
fn kaiming(conv: &Conv) -> Init {
    let fan_out = conv.output / conv.groups * conv.kernel * conv.kernel;
    Init::Normal((2.0 / fan_out as f64).sqrt())
}
