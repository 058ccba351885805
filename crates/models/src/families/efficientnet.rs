//! Networks of inverted residual blocks: MobileNetV3 (Howard et al.: "Searching for MobileNetV3", 2019) and
//! EfficientNet (Tan, Le: "EfficientNet: Rethinking model scaling for convolutional neural networks", 2019).
//! The weights are timm's, pretrained on ImageNet-1k with its RandAugment recipe.

use crate::architecture::{Architecture, BackboneStage, Pool};
use crate::layer::Activation::{Hardsigmoid, Hardswish, Relu, Sigmoid, Silu};
use crate::layer::{Activation, Branch, Conv, ConvBn, Layer, SqueezeExcite};
use crate::model::{Definition, FineTuning, Model, Pretrained, Spec};

/// The number of inputs of the classifier in both networks.
const FEATURES: usize = 1280;
/// The number of blocks in both networks. timm divides the rate of stochastic depth by it, so no block has the full rate.
const BLOCKS: usize = 16;

/// Only `blocks.5` and `blocks.6` are fine-tuned.
const FINE_TUNING: FineTuning = FineTuning {
    frozen_stages: 6,
    lr: 1e-4,
    epochs: 2,
    all_layers_lr: 2e-3,
    layer_decay: 1.0,
};

pub(crate) const MOBILENET_V3: Model = Model(&Spec {
    name: "mobilenetv3_large_100",
    title: "MobileNetV3-Large",
    definition: Definition::BuiltIn(|_| mobilenet_v3()),
    patch_size: None,
    pretrained: Some(Pretrained::apache(
        "mobilenetv3_large_100.ra_in1k",
        Some("f425af34cc1cead2b5d6211f789a1f30b94835dc32f9c0fcc5a916e4fd2dde85"),
        Some(22_058_321),
    )),
    fine_tuning: FINE_TUNING,
    cost: 1.0,
});

pub(crate) const B0: Model = Model(&Spec {
    name: "efficientnet_b0",
    title: "EfficientNet-B0",
    definition: Definition::BuiltIn(|_| efficientnet_b0()),
    patch_size: None,
    pretrained: Some(Pretrained::apache(
        "efficientnet_b0.ra_in1k",
        Some("d569899762ea9b1384ee07f4af64805cf8caa1c55f9253ebb1080dc40e87a2cd"),
        Some(21_355_344),
    )),
    fine_tuning: FINE_TUNING,
    cost: 1.7,
});

/// An inverted residual block.
#[derive(Clone, Copy)]
struct Block {
    kernel: usize,
    stride: usize,
    input: usize,
    /// The channels of the depthwise convolution. If they equal `input`, the block has no expansion.
    expanded: usize,
    output: usize,
    activation: Activation,
    /// The reduced channels, the activation and the gate of squeeze-and-excitation.
    squeeze: Option<(usize, Activation, Activation)>,
}

fn mobilenet_v3() -> Architecture {
    // Table 1 of the paper: kernel, stride, expanded channels, output channels, squeezed channels or 0.
    #[rustfmt::skip]
    let table: [(Activation, &[[usize; 5]]); 6] = [
        (Relu, &[[3, 1, 16, 16, 0]]),
        (Relu, &[[3, 2, 64, 24, 0], [3, 1, 72, 24, 0]]),
        (Relu, &[[5, 2, 72, 40, 24], [5, 1, 120, 40, 32], [5, 1, 120, 40, 32]]),
        (Hardswish, &[[3, 2, 240, 80, 0], [3, 1, 200, 80, 0], [3, 1, 184, 80, 0], [3, 1, 184, 80, 0]]),
        (Hardswish, &[[3, 1, 480, 112, 120], [3, 1, 672, 112, 168]]),
        (Hardswish, &[[5, 2, 672, 160, 168], [5, 1, 960, 160, 240], [5, 1, 960, 160, 240]]),
    ];
    let (mut channels, mut indices) = (16, 0..);
    let mut stages = vec![stem(channels, Hardswish)];
    for (index, (activation, rows)) in table.into_iter().enumerate() {
        let block = |&[kernel, stride, expanded, output, squeezed]: &[usize; 5]| Block {
            kernel,
            stride,
            input: std::mem::replace(&mut channels, output),
            expanded,
            output,
            activation,
            squeeze: (squeezed > 0).then_some((squeezed, Relu, Hardsigmoid)),
        };
        stages.push(stage(index, rows.iter().map(block).zip(&mut indices)));
    }
    let conv = Conv::pointwise("blocks.6.0.conv".into(), channels, 960);
    let last = ConvBn::new(conv, "blocks.6.0.bn1".into(), Some(Hardswish));
    stages.push(BackboneStage::new("blocks.6", vec![Layer::ConvBn(last)]));
    Architecture {
        stages,
        pool: Pool::Mean,
        pre_logits: vec![
            Layer::Conv(Conv::pointwise("conv_head".into(), 960, FEATURES)),
            Layer::Activation(Hardswish),
        ],
        features: FEATURES,
        taps: Vec::new(),
        classifier: "classifier",
    }
}

fn efficientnet_b0() -> Architecture {
    // Table 1 of the paper: blocks, kernel, stride of the first block, expansion factor, output channels.
    let table = [
        [1, 3, 1, 1, 16],
        [2, 3, 2, 6, 24],
        [2, 5, 2, 6, 40],
        [3, 3, 2, 6, 80],
        [3, 5, 1, 6, 112],
        [4, 5, 2, 6, 192],
        [1, 3, 1, 6, 320],
    ];
    let (mut channels, mut indices) = (32, 0..);
    let mut stages = vec![stem(channels, Silu)];
    for (index, [blocks, kernel, stride, expansion, output]) in table.into_iter().enumerate() {
        let block = |position| {
            let input = std::mem::replace(&mut channels, output);
            Block {
                kernel,
                stride: if position == 0 { stride } else { 1 },
                input,
                expanded: expansion * input,
                output,
                activation: Silu,
                squeeze: Some((input / 4, Silu, Sigmoid)),
            }
        };
        stages.push(stage(index, (0..blocks).map(block).zip(&mut indices)));
    }
    if let Some(last) = stages.last_mut() {
        let conv = Conv::pointwise("conv_head".into(), channels, FEATURES);
        let head = ConvBn::new(conv, "bn2".into(), Some(Silu));
        last.layers.push(Layer::ConvBn(head));
    }
    Architecture {
        stages,
        pool: Pool::Mean,
        pre_logits: Vec::new(),
        features: FEATURES,
        taps: Vec::new(),
        classifier: "classifier",
    }
}

fn stem(channels: usize, activation: Activation) -> BackboneStage {
    let conv = Conv::new("conv_stem".into(), 3, channels, 3, 2);
    let layer = ConvBn::new(conv, "bn1".into(), Some(activation));
    BackboneStage::new("stem", vec![Layer::ConvBn(layer)])
}

/// Each of the `blocks` comes with its index in the whole network.
fn stage(index: usize, blocks: impl Iterator<Item = (Block, usize)>) -> BackboneStage {
    let name = format!("blocks.{index}");
    let blocks = blocks.enumerate();
    let layers = blocks.flat_map(|(position, (block, overall))| {
        block.layers(Branch::new(format!("{name}.{position}"), overall, BLOCKS))
    });
    BackboneStage::new(&name, layers.collect())
}

impl Block {
    fn layers(self, branch: Branch) -> Vec<Layer> {
        let name = &branch.name;
        let named = |part: &str| format!("{name}.{part}");
        let mut norms = 0;
        let mut conv_bn = |conv, activation| {
            norms += 1;
            Layer::ConvBn(ConvBn::new(conv, format!("{name}.bn{norms}"), activation))
        };
        let (expanded, expands) = (self.expanded, self.expanded != self.input);
        let mut layers = Vec::new();
        if expands {
            let expansion = Conv::pointwise(named("conv_pw"), self.input, expanded);
            layers.push(conv_bn(expansion, Some(self.activation)));
        }
        let depthwise = Conv::depthwise(named("conv_dw"), expanded, self.kernel, self.stride);
        layers.push(conv_bn(depthwise, Some(self.activation)));
        if let Some((squeezed, activation, gate)) = self.squeeze {
            layers.push(Layer::SqueezeExcite(SqueezeExcite {
                reduce: Conv::pointwise(named("se.conv_reduce"), expanded, squeezed),
                activation,
                expand: Conv::pointwise(named("se.conv_expand"), squeezed, expanded),
                gate,
            }));
        }
        let projection = named(if expands { "conv_pwl" } else { "conv_pw" });
        let projection = Conv::pointwise(projection, expanded, self.output);
        layers.push(conv_bn(projection, None));
        if self.stride == 1 && self.input == self.output {
            vec![Layer::Residual(layers, branch)]
        } else {
            layers
        }
    }
}
