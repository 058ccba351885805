//! ConvNeXt (Liu et al.: "A ConvNet for the 2020s", 2022).
//! The weights are Meta's, pretrained on ImageNet-22k.

use crate::architecture::{Architecture, BackboneStage, Pool};
use crate::layer::{Activation, Branch, Conv, Layer, LayerScale, Linear};
use crate::model::{Definition, FineTuning, Model, Pretrained, Spec};

/// Only the last stage is fine-tuned. It is a sixth of the arithmetic of ConvNeXt-T.
const FINE_TUNING: FineTuning = FineTuning {
    frozen_stages: 4,
    lr: 3e-5,
    epochs: 2,
    all_layers_lr: 3e-4,
    layer_decay: 0.9,
};

pub(crate) const TINY: Model = Model(&Spec {
    name: "convnext_tiny",
    title: "ConvNeXt-T",
    definition: Definition::BuiltIn(|_| convnext([3, 3, 9, 3], 96)),
    patch_size: None,
    pretrained: Some(Pretrained::apache(
        "convnext_tiny.fb_in22k",
        Some("2b40f8d53b566a8c08c0c75f93ff5ac6fa33bd213afb27ee40766af7ffe5943b"),
        Some(178_481_432),
    )),
    fine_tuning: FINE_TUNING,
    cost: 7.0,
});

pub(crate) const SMALL: Model = Model(&Spec {
    name: "convnext_small",
    title: "ConvNeXt-S",
    definition: Definition::BuiltIn(|_| convnext([3, 3, 27, 3], 96)),
    patch_size: None,
    pretrained: Some(Pretrained::apache("convnext_small.fb_in22k", None, None)),
    fine_tuning: FINE_TUNING,
    cost: 13.0,
});

pub(crate) const BASE: Model = Model(&Spec {
    name: "convnext_base",
    title: "ConvNeXt-B",
    definition: Definition::BuiltIn(|_| convnext([3, 3, 27, 3], 128)),
    patch_size: None,
    pretrained: Some(Pretrained::apache(
        "convnext_base.fb_in22k",
        Some("0f09df05894c7fd1e78569daaae9e839a7b3bc5666587a08ba1d8e8cea63a8a4"),
        None,
    )),
    fine_tuning: FINE_TUNING,
    cost: 23.0,
});

/// A ConvNeXt with the given depth of each stage. The first stage has `width` channels, and each later one twice as
/// many.
fn convnext(depths: [usize; 4], width: usize) -> Architecture {
    let patches = Layer::Conv(Conv::patches("stem.0".into(), 3, width, 4));
    let stem = vec![patches, Layer::norm("stem.1".into(), width)];
    let mut stages = vec![BackboneStage::new("stem", stem)];
    let last = depths.iter().sum::<usize>() - 1;
    for (stage, depth) in depths.into_iter().enumerate() {
        let (name, channels) = (format!("stages.{stage}"), width << stage);
        let mut layers = Vec::new();
        if stage > 0 {
            let conv = Conv::patches(format!("{name}.downsample.1"), channels / 2, channels, 2);
            layers.push(Layer::norm(format!("{name}.downsample.0"), channels / 2));
            layers.push(Layer::Conv(conv));
        }
        let before: usize = depths[..stage].iter().sum();
        let branch = |index| Branch::new(format!("{name}.blocks.{index}"), before + index, last);
        layers.extend((0..depth).map(|index| block(branch(index), channels)));
        stages.push(BackboneStage::new(name, layers));
    }
    let features = width << 3;
    Architecture {
        stages,
        pool: Pool::Mean,
        pre_logits: vec![Layer::norm("head.norm".into(), features)],
        features,
        taps: Vec::new(),
        classifier: "head.fc",
    }
}

fn block(branch: Branch, channels: usize) -> Layer {
    let (name, hidden) = (branch.name.clone(), 4 * channels);
    let body = vec![
        Layer::Conv(Conv::depthwise(format!("{name}.conv_dw"), channels, 7, 1)),
        Layer::norm(format!("{name}.norm"), channels),
        Layer::Linear(Linear::new(format!("{name}.mlp.fc1"), channels, hidden)),
        Layer::Activation(Activation::Gelu),
        Layer::Linear(Linear::new(format!("{name}.mlp.fc2"), hidden, channels)),
        Layer::LayerScale(LayerScale {
            name,
            channels,
            initial: 1e-6,
        }),
    ];
    Layer::Residual(body, branch)
}
