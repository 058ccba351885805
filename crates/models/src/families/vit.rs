//! The Vision Transformer (Dosovitskiy et al.: "An image is worth 16x16 words", 2021) in the form that DINOv2 uses
//! (Oquab et al.: "DINOv2: Learning robust visual features without supervision", 2023): patches of 14 pixels, and
//! layer scale. The weights are Meta's, pretrained without labels on LVD-142M.

use protocol::ImageSize;

use crate::architecture::{Architecture, BackboneStage, Pool};
use crate::layer::{Activation, Attention, Branch, Conv, Layer, LayerScale, Linear, Tokens};
use crate::model::{Definition, FineTuning, Model, Pretrained, Spec};

const PATCH: usize = 14;
const BLOCKS: usize = 12;
/// The channels of one attention head.
const HEAD_CHANNELS: usize = 64;

/// Only the last block is fine-tuned.
const FINE_TUNING: FineTuning = FineTuning {
    frozen_stages: 12,
    lr: 3e-5,
    epochs: 3,
    all_layers_lr: 5e-5,
    layer_decay: 0.9,
};

pub(crate) const SMALL: Model = Model(&Spec {
    name: "vit_small_patch14_dinov2",
    title: "DINOv2 ViT-S/14",
    definition: Definition::BuiltIn(|image_size| vit(384, image_size)),
    patch_size: Some(PATCH as u32),
    pretrained: Some(Pretrained::apache(
        "vit_small_patch14_dinov2.lvd142m",
        Some("04d27f3400d059fc0cfd7d17dd1909a75bf3ea8fb3eeb48b97cb99e57ee20081"),
        Some(88_240_510),
    )),
    fine_tuning: FINE_TUNING,
    cost: 7.0,
});

pub(crate) const BASE: Model = Model(&Spec {
    name: "vit_base_patch14_dinov2",
    title: "DINOv2 ViT-B/14",
    definition: Definition::BuiltIn(|image_size| vit(768, image_size)),
    patch_size: Some(PATCH as u32),
    pretrained: Some(Pretrained::apache(
        "vit_base_patch14_dinov2.lvd142m",
        Some("55cbb5d887b336d430e649c277b85a1429e724871f9d02ac16203235886d8c7b"),
        Some(346_334_872),
    )),
    fine_tuning: FINE_TUNING,
    cost: 26.0,
});

fn vit(channels: usize, image_size: ImageSize) -> Architecture {
    let patches = Conv::patches("patch_embed.proj".into(), 3, channels, PATCH);
    let grid = image_size.map(|side| side / PATCH as u32);
    let tokens = Layer::Tokens(Tokens { channels, grid });
    let stem = BackboneStage::new("stem", vec![Layer::Conv(patches), tokens]);
    let blocks = (0..BLOCKS).map(|index| block(index, channels));
    Architecture {
        stages: std::iter::once(stem).chain(blocks).collect(),
        pool: Pool::ClassToken,
        pre_logits: vec![Layer::norm("norm".into(), channels)],
        features: channels,
        taps: Vec::new(),
        classifier: "head",
    }
}

fn block(index: usize, channels: usize) -> BackboneStage {
    let name = format!("blocks.{index}");
    let named = |part: &str| format!("{name}.{part}");
    let norm = |part| Layer::norm(named(part), channels);
    let scale = |part| {
        Layer::LayerScale(LayerScale {
            name: named(part),
            channels,
            initial: 1e-5,
        })
    };
    let attention = Layer::Attention(Attention {
        qkv: Linear::new(named("attn.qkv"), channels, 3 * channels),
        heads: channels / HEAD_CHANNELS,
        projection: Linear::new(named("attn.proj"), channels, channels),
    });
    let mlp = vec![
        norm("norm2"),
        Layer::Linear(Linear::new(named("mlp.fc1"), channels, 4 * channels)),
        Layer::Activation(Activation::Gelu),
        Layer::Linear(Linear::new(named("mlp.fc2"), 4 * channels, channels)),
        scale("ls2"),
    ];
    let attention = vec![norm("norm1"), attention, scale("ls1")];
    let residual =
        |(part, body)| Layer::Residual(body, Branch::new(named(part), index, BLOCKS - 1));
    BackboneStage::new(
        &name,
        [("attn", attention), ("mlp", mlp)].map(residual).into(),
    )
}
