//! The sizes of the feature maps, and an estimate of the activations that the backward pass keeps for one sample.

use crate::architecture::Architecture;
use crate::layer::{Activation, Conv, ConvBn, Layer};

impl Architecture {
    /// The number of values that a training step keeps for one image of `size` pixels a side, if the first `frozen`
    /// stages need no gradients. Gradients reuse the memory of activations that are no longer needed. For ResNet18 at
    /// 224 pixels in float32 this gives the 20.5 MB that were measured.
    pub fn activations_per_sample(&self, size: usize, frozen: usize) -> usize {
        let mut map = FeatureMap::image(size);
        let image = map.values();
        let stages = self.stages.iter().map(|stage| map.layers(&stage.layers));
        let stages: Vec<usize> = stages.collect();
        image + stages.iter().skip(frozen).sum::<usize>()
    }

    /// The side of a built-in model's last feature map, for images of `size` pixels a side.
    pub(crate) fn last_side(&self, size: usize) -> usize {
        let mut map = FeatureMap::image(size);
        for stage in &self.stages {
            map.layers(&stage.layers);
        }
        map.side
    }
}

/// The shape of a layer's output. Each method applies a layer to it, and returns the number of values that it keeps.
#[derive(Clone, Copy)]
struct FeatureMap {
    channels: usize,
    side: usize,
    extra_tokens: usize,
}

impl FeatureMap {
    fn image(side: usize) -> Self {
        Self {
            channels: 3,
            side,
            extra_tokens: 0,
        }
    }

    fn values(self) -> usize {
        self.channels * (self.side * self.side + self.extra_tokens)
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
            Layer::Residual(body) => self.layers(body),
            // These stages leave `side` at the size of the image.
            Layer::Exported(graph, stage) => {
                graph.stages[*stage]
                    .activations
                    .saturating_mul(self.side.pow(2))
                    / (graph.image_size as usize).pow(2)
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
        (self.channels, self.side) = (conv.output, conv.output_size(self.side));
        self.values()
    }

    fn conv_bn(&mut self, layer: &ConvBn) -> usize {
        let output = self.conv(&layer.conv);
        if layer.max_pool {
            self.side = self.side.div_ceil(2);
        }
        // ReLU is fused into BatchNorm. Other activations have an output of their own.
        match layer.activation {
            None | Some(Activation::Relu) => 2 * output,
            Some(_) => 3 * output,
        }
    }
}
