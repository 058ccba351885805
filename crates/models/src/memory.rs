//! The sizes of the feature maps, and an estimate of the activations that the backward pass keeps for one sample.

use protocol::ImageSize;

use crate::architecture::{Architecture, InputShape};
use crate::layer::{Activation, Conv, ConvBn, Layer};

impl Architecture {
    /// The number of values that a training step keeps for one `input`, if the first `frozen`
    /// stages need no gradients. Gradients reuse the memory of activations that are no longer needed. For ResNet18 at
    /// 224 pixels in float32 this gives the 20.5 MB that were measured.
    pub fn activations_per_sample(&self, input: InputShape, frozen: usize) -> usize {
        let mut map = FeatureMap::image(input);
        let image = map.values();
        let stages = self.stages.iter().map(|stage| map.layers(&stage.layers));
        let stages: Vec<usize> = stages.collect();
        image + stages.iter().skip(frozen).sum::<usize>()
    }

    /// The size of a built-in model's last feature map.
    pub(crate) fn last_size(&self, input: InputShape) -> ImageSize {
        self.output_shapes(input).last().unwrap_or(input).size
    }

    /// The shape of the output of each layer of a built-in model's backbone. Tokens count as their grid of patches.
    pub(crate) fn output_shapes(&self, input: InputShape) -> impl Iterator<Item = InputShape> {
        let mut map = FeatureMap::image(input);
        self.backbone_layers().map(move |layer| {
            map.layer(layer);
            InputShape {
                channels: map.channels,
                size: map.size,
            }
        })
    }
}

/// The shape of a layer's output. Each method applies a layer to it, and returns the number of values that it keeps.
#[derive(Clone, Copy)]
struct FeatureMap {
    channels: usize,
    size: ImageSize,
    extra_tokens: usize,
}

impl FeatureMap {
    fn image(InputShape { channels, size }: InputShape) -> Self {
        Self {
            channels,
            size,
            extra_tokens: 0,
        }
    }

    fn values(self) -> usize {
        self.channels * (self.size.area() + self.extra_tokens)
    }

    fn layers(&mut self, layers: &[Layer]) -> usize {
        layers.iter().map(|layer| self.layer(layer)).sum()
    }

    fn layer(&mut self, layer: &Layer) -> usize {
        match layer {
            Layer::Conv(conv) => self.conv(conv),
            Layer::ConvBn(conv) => self.conv_bn(conv),
            Layer::Linear(linear) => {
                self.channels = linear.output;
                self.values()
            }
            Layer::LayerNorm(_)
            | Layer::Activation(_)
            | Layer::LayerScale(_)
            | Layer::SqueezeExcite(_) => self.values(),
            Layer::Tokens(_) => {
                self.extra_tokens = 1;
                self.values()
            }
            // Queries, keys, values and two outputs. Flash attention does not keep the attention matrix.
            Layer::Attention(_) => 5 * self.values(),
            // The sum takes the place of the body's last output, which no gradient needs.
            Layer::Residual(body, _) => self.layers(body),
            // These stages leave `size` at that of the image.
            Layer::Exported(graph, stage) => {
                graph.stages[*stage]
                    .activations
                    .saturating_mul(self.size.area())
                    / graph.image_size.area()
            }
            Layer::ResNetBlock(block) => {
                let mut input = *self;
                let shortcut = block.shortcut.iter().map(|conv| input.conv_bn(conv));
                let body = block.body.iter().chain([&block.last]);
                shortcut.chain(body.map(|conv| self.conv_bn(conv))).sum()
            }
        }
    }

    fn conv(&mut self, conv: &Conv) -> usize {
        self.channels = conv.output;
        self.size = self.size.map(|side| conv.output_size(side as usize) as u32);
        self.values()
    }

    fn conv_bn(&mut self, layer: &ConvBn) -> usize {
        let output = self.conv(&layer.conv);
        if layer.max_pool {
            self.size = self.size.map(|side| side.div_ceil(2));
        }
        // ReLU is fused into BatchNorm. Other activations have an output of their own.
        match layer.activation {
            None | Some(Activation::Relu) => 2 * output,
            Some(_) => 3 * output,
        }
    }
}
