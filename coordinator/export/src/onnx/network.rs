//! The ONNX interpreter of [`Layer`]s: it adds the nodes from a normalized float32 tensor to float32 logits.

use std::f32::consts::SQRT_2;

use models::layer::{
    Activation, Attention, Conv, ConvBn, LayerNorm, ResNetBlock, SqueezeExcite, Tokens,
};
use models::{Layer, Pool};

use super::graph::{Attribute, Graph};
use super::multilayer;
use crate::inference::{Parameters, token_embeddings};
use crate::weights::Weights;
use crate::{ExportError, Trained};

/// The order of a feature map's axes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Layout {
    /// `[N, C, H, W]`, which convolutions and pooling require.
    ChannelsFirst,
    /// `[N, H, W, C]`, or `[N, T, C]` for tokens, which linear layers and LayerNorm require.
    ChannelsLast,
}

/// A value in the graph. It is transposed only when a layer requires the other layout.
#[derive(Debug, Clone)]
struct FeatureMap {
    name: String,
    layout: Layout,
}

/// Adds the network after the value `input`, and returns the name of the head's output.
pub(super) fn add(
    graph: &mut Graph,
    trained: &Trained,
    input: &str,
) -> Result<String, ExportError> {
    let (architecture, weights) = (&trained.architecture, &trained.weights);
    let mut x = FeatureMap {
        name: graph.cast_input("input.half", input),
        layout: Layout::ChannelsFirst,
    };
    let mut builder = Builder { graph, weights };
    let mut tapped = Vec::new();
    for (layer, depth) in architecture.backbone_layers().zip(1..) {
        x = builder.layer(layer, x)?;
        if let Some(tap) = architecture.taps.iter().find(|tap| tap.depth == depth) {
            let output = builder.in_layout(Layout::ChannelsLast, x.clone());
            tapped.push(multilayer::pool(builder.graph, tap, &output));
        }
    }
    let x = builder.pool(architecture.pool, x);
    let x = builder.layers(&architecture.pre_logits, x)?;
    // Only one position is left, so both layouts flatten to `[N, C]`.
    let axis = [("axis", Attribute::Int(1))];
    let head_dtype = trained.head_dtype(builder.graph.dtype);
    let x = if tapped.is_empty() {
        let x = builder.graph.node("flatten", "Flatten", &[&x.name], &axis);
        match head_dtype == builder.graph.dtype {
            true => x,
            false => builder.graph.cast_output("flatten.float", &x),
        }
    } else {
        multilayer::concatenate(builder.graph, &x.name, &tapped)
    };
    builder.graph.dtype = head_dtype;
    let name = architecture.classifier;
    let [weight, bias] = builder.parameters(name, &Parameters::read(weights, name))?;
    let transposed = [("transB", Attribute::Int(1))];
    // The head of an exported model may have the name of one of the graph's outputs.
    let is_taken = ["logits", "labels", "values"].contains(&name);
    let name = if is_taken { "head" } else { name };
    let x = graph.node(name, "Gemm", &[&x, &weight, &bias], &transposed);
    Ok(graph.cast_output(super::head_output(trained), &x))
}

/// Adds layers to a graph. Nodes with parameters have the names of timm's modules, and the others are
/// numbered by [`Graph::operation`].
struct Builder<'a> {
    graph: &'a mut Graph,
    weights: &'a Weights,
}

impl Builder<'_> {
    fn layers(&mut self, layers: &[Layer], x: FeatureMap) -> Result<FeatureMap, ExportError> {
        layers.iter().try_fold(x, |x, layer| self.layer(layer, x))
    }

    fn layer(&mut self, layer: &Layer, x: FeatureMap) -> Result<FeatureMap, ExportError> {
        let layout = match layer {
            Layer::Conv(_) | Layer::ConvBn(_) | Layer::SqueezeExcite(_) | Layer::ResNetBlock(_) => {
                Layout::ChannelsFirst
            }
            Layer::Linear(_)
            | Layer::LayerNorm(_)
            | Layer::LayerScale(_)
            | Layer::Tokens(_)
            | Layer::Attention(_) => Layout::ChannelsLast,
            Layer::Exported(..) | Layer::Activation(_) | Layer::Residual(..) => x.layout,
        };
        let x = self.in_layout(layout, x);
        let name = match layer {
            // One placeholder stands for all stages. `finetune_rs.exporter` replaces it with torch.onnx's translation.
            Layer::Exported(_, 0) => {
                self.graph
                    .node("backbone.output", "ExportedBackbone", &[&x], &[])
            }
            Layer::Exported(..) => x,
            Layer::Conv(conv) => self.conv_with_bias(conv, &x)?,
            Layer::ConvBn(layer) => self.conv_bn(layer, &x)?,
            Layer::SqueezeExcite(layer) => self.squeeze_excite(layer, &x)?,
            Layer::ResNetBlock(block) => self.resnet_block(block, &x)?,
            Layer::Linear(linear) => {
                let parameters = Parameters::read(self.weights, &linear.name);
                self.linear(&linear.name, parameters, &x)?
            }
            Layer::LayerNorm(norm) => self.layer_norm(&norm.name, &x)?,
            Layer::LayerScale(scale) => {
                let gamma = format!("{}.gamma", scale.name);
                self.graph.weights(&gamma, &self.weights.tensor(&gamma))?;
                self.graph.operation("Mul", &[&x, &gamma], &[])
            }
            Layer::Tokens(tokens) => self.tokens(tokens, &x)?,
            Layer::Attention(attention) => self.attention(attention, &x)?,
            Layer::Activation(activation) => self.activation(*activation, &x)?,
            Layer::Residual(body, _) => {
                let name = x.clone();
                let branch = self.layers(body, FeatureMap { name, layout })?;
                let branch = self.in_layout(layout, branch);
                self.graph.operation("Add", &[&branch, &x], &[])
            }
        };
        Ok(FeatureMap { name, layout })
    }

    /// Transposes `x` to `layout` if necessary, and returns the name of the result.
    fn in_layout(&mut self, layout: Layout, x: FeatureMap) -> String {
        match layout {
            _ if layout == x.layout => x.name,
            Layout::ChannelsFirst => self.transpose(&x.name, &[0, 3, 1, 2]),
            Layout::ChannelsLast => self.transpose(&x.name, &[0, 2, 3, 1]),
        }
    }

    fn transpose(&mut self, x: &str, axes: &[usize]) -> String {
        let permutation = [("perm", Attribute::Ints(axes))];
        self.graph.operation("Transpose", &[x], &permutation)
    }

    /// Adds a Reshape node. A 0 in `shape` keeps the size of that axis.
    fn reshape(&mut self, x: &str, shape: &[usize]) -> String {
        let name = format!("{x}.new_shape");
        self.graph.integers(&name, shape);
        self.graph.operation("Reshape", &[x, &name], &[])
    }

    /// Adds the initializers `NAME.weight` and `NAME.bias`, and returns their names.
    fn parameters(&mut self, name: &str, values: &Parameters) -> Result<[String; 2], ExportError> {
        let (weight, bias) = (format!("{name}.weight"), format!("{name}.bias"));
        self.graph.weights(&weight, &values.weight)?;
        self.graph.weights(&bias, &values.bias)?;
        Ok([weight, bias])
    }

    fn conv(&mut self, conv: &Conv, values: &Parameters, x: &str) -> Result<String, ExportError> {
        let [weight, bias] = self.parameters(&conv.name, values)?;
        let (kernel, strides, pads) = ([conv.kernel; 2], [conv.stride; 2], [conv.padding; 4]);
        let mut attributes = vec![
            ("kernel_shape", Attribute::Ints(&kernel)),
            ("strides", Attribute::Ints(&strides)),
            ("pads", Attribute::Ints(&pads)),
        ];
        if conv.groups > 1 {
            attributes.push(("group", Attribute::Int(conv.groups)));
        }
        let inputs = [x, &weight, &bias];
        Ok(self.graph.node(&conv.name, "Conv", &inputs, &attributes))
    }

    fn conv_with_bias(&mut self, conv: &Conv, x: &str) -> Result<String, ExportError> {
        self.conv(conv, &Parameters::read(self.weights, &conv.name), x)
    }

    /// Adds the convolution of `layer` with its BatchNorm folded in, but without its activation.
    fn folded_conv(&mut self, layer: &ConvBn, x: &str) -> Result<String, ExportError> {
        self.conv(&layer.conv, &Parameters::folded(self.weights, layer), x)
    }

    fn conv_bn(&mut self, layer: &ConvBn, x: &str) -> Result<String, ExportError> {
        let mut x = self.folded_conv(layer, x)?;
        if let Some(activation) = layer.activation {
            x = self.activation(activation, &x)?;
        }
        if layer.max_pool {
            let window = [
                ("kernel_shape", Attribute::Ints(&[3, 3])),
                ("strides", Attribute::Ints(&[2, 2])),
                ("pads", Attribute::Ints(&[1; 4])),
            ];
            x = self.graph.operation("MaxPool", &[&x], &window);
        }
        Ok(x)
    }

    fn resnet_block(&mut self, block: &ResNetBlock, input: &str) -> Result<String, ExportError> {
        let relu = |number: usize| format!("{}.relu{number}", block.branch.name);
        let mut x = input.to_owned();
        for (number, layer) in (1..).zip(&block.body) {
            x = self.folded_conv(layer, &x)?;
            x = self.graph.node(&relu(number), "Relu", &[&x], &[]);
        }
        let x = self.folded_conv(&block.last, &x)?;
        let shortcut = match &block.shortcut {
            Some(projection) => self.folded_conv(projection, input)?,
            None => input.to_owned(),
        };
        let (add, last_relu) = (
            format!("{}.add", block.branch.name),
            relu(block.body.len() + 1),
        );
        let x = self.graph.node(&add, "Add", &[&x, &shortcut], &[]);
        Ok(self.graph.node(&last_relu, "Relu", &[&x], &[]))
    }

    fn squeeze_excite(&mut self, layer: &SqueezeExcite, x: &str) -> Result<String, ExportError> {
        let gate = self.graph.operation("GlobalAveragePool", &[x], &[]);
        let gate = self.conv_with_bias(&layer.reduce, &gate)?;
        let gate = self.activation(layer.activation, &gate)?;
        let gate = self.conv_with_bias(&layer.expand, &gate)?;
        let gate = self.activation(layer.gate, &gate)?;
        Ok(self.graph.operation("Mul", &[x, &gate], &[]))
    }

    /// Adds a linear layer on a feature map as MatMul and Add, because Gemm takes only matrices.
    fn linear(&mut self, name: &str, values: Parameters, x: &str) -> Result<String, ExportError> {
        let weight = values.weight.transposed();
        let [weight, bias] = self.parameters(name, &Parameters { weight, ..values })?;
        let product = self.graph.operation("MatMul", &[x, &weight], &[]);
        Ok(self.graph.node(name, "Add", &[&product, &bias], &[]))
    }

    /// Adds a LayerNorm over the last axis. The operator computes its statistics in float32, also for float16
    /// input.
    fn layer_norm(&mut self, name: &str, x: &str) -> Result<String, ExportError> {
        let [weight, bias] = self.parameters(name, &Parameters::read(self.weights, name))?;
        let epsilon = [("epsilon", Attribute::Float(LayerNorm::EPSILON as f32))];
        let (graph, inputs) = (&mut self.graph, [x, &weight, &bias]);
        Ok(graph.node(name, "LayerNormalization", &inputs, &epsilon))
    }

    fn activation(&mut self, activation: Activation, x: &str) -> Result<String, ExportError> {
        let graph = &mut self.graph;
        Ok(match activation {
            Activation::Relu => graph.operation("Relu", &[x], &[]),
            Activation::Sigmoid => graph.operation("Sigmoid", &[x], &[]),
            Activation::Hardswish => graph.operation("HardSwish", &[x], &[]),
            Activation::Hardsigmoid => {
                // ONNX's default slope is 0.2, unlike PyTorch's.
                let slope = [("alpha", Attribute::Float(1.0 / 6.0))];
                graph.operation("HardSigmoid", &[x], &slope)
            }
            Activation::Silu => {
                let gate = graph.operation("Sigmoid", &[x], &[]);
                graph.operation("Mul", &[x, &gate], &[])
            }
            // Gelu is an operator only from operator set 20 on. Runtimes recognize and fuse this pattern.
            Activation::Gelu => {
                let (root, one) = (graph.scalar(SQRT_2)?, graph.scalar(1.0)?);
                let half = graph.scalar(0.5)?;
                let y = graph.operation("Div", &[x, &root], &[]);
                let y = graph.operation("Erf", &[&y], &[]);
                let y = graph.operation("Add", &[&y, &one], &[]);
                let y = graph.operation("Mul", &[x, &y], &[]);
                graph.operation("Mul", &[&y, &half], &[])
            }
        })
    }

    fn tokens(&mut self, tokens: &Tokens, x: &str) -> Result<String, ExportError> {
        let patches = self.reshape(x, &[0, tokens.grid.area(), tokens.channels]);
        let (graph, pads, embeddings) = (&mut self.graph, "tokens.pads", "tokens.embeddings");
        graph.integers(pads, &[0, 1, 0, 0, 0, 0]);
        graph.weights(embeddings, &token_embeddings(self.weights))?;
        let padded = graph.operation("Pad", &[&patches, pads], &[]);
        Ok(graph.node("tokens", "Add", &[&padded, embeddings], &[]))
    }

    /// Scaled dot-product attention. The fused `qkv` layer is split into its three projections.
    fn attention(&mut self, layer: &Attention, x: &str) -> Result<String, ExportError> {
        let channels = layer.projection.input;
        let head_channels = channels / layer.heads;
        let qkv = Parameters::read(self.weights, &layer.qkv.name);
        let mut project = |index, part, axes: [usize; 4]| {
            let name = format!("{}.{part}", layer.qkv.name);
            let y = self.linear(&name, qkv.chunk(index, 3), x)?;
            let y = self.reshape(&y, &[0, 0, layer.heads, head_channels]);
            Ok::<_, ExportError>(self.transpose(&y, &axes))
        };
        let queries = project(0, "query", [0, 2, 1, 3])?;
        let keys = project(1, "key", [0, 2, 3, 1])?;
        let values = project(2, "value", [0, 2, 1, 3])?;
        // Scaling the queries instead of the scores keeps the product within the range of float16.
        let scale = self.graph.scalar(1.0 / (head_channels as f32).sqrt())?;
        let queries = self.graph.operation("Mul", &[&queries, &scale], &[]);
        let scores = self.graph.operation("MatMul", &[&queries, &keys], &[]);
        let attention = self.graph.operation("Softmax", &[&scores], &[]);
        let y = self.graph.operation("MatMul", &[&attention, &values], &[]);
        let y = self.transpose(&y, &[0, 2, 1, 3]);
        let y = self.reshape(&y, &[0, 0, channels]);
        let name = &layer.projection.name;
        self.linear(name, Parameters::read(self.weights, name), &y)
    }

    /// Reduces the feature map to one position, and keeps its number of axes.
    fn pool(&mut self, pool: Pool, x: FeatureMap) -> FeatureMap {
        let layout = match pool {
            Pool::Mean => Layout::ChannelsFirst,
            Pool::ClassToken => Layout::ChannelsLast,
        };
        let x = self.in_layout(layout, x);
        let graph = &mut self.graph;
        let name = match pool {
            Pool::Mean => graph.node("avgpool", "GlobalAveragePool", &[&x], &[]),
            Pool::ClassToken => {
                let (index, axis) = ("class_token.index", [("axis", Attribute::Int(1))]);
                graph.integers(index, &[0]);
                graph.node("class_token", "Gather", &[&x, index], &axis)
            }
        };
        FeatureMap { name, layout }
    }
}
