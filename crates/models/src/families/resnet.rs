//! ResNet (He et al.: "Deep residual learning for image recognition", 2016), as torchvision and timm define it.

use crate::architecture::{Architecture, BackboneStage, Pool};
use crate::layer::{Activation, Branch, Conv, ConvBn, Layer, ResNetBlock};
use crate::model::{Definition, FineTuning, Model, Pretrained, Spec};

/// The stem, layer1 and layer2 are about half of the arithmetic of ResNet18.
const FINE_TUNING: FineTuning = FineTuning {
    frozen_stages: 3,
    lr: 1e-4,
    epochs: 3,
    all_layers_lr: 1e-3,
    layer_decay: 1.0,
};

pub(crate) const RESNET18: Model = Model(&Spec {
    name: "resnet18",
    title: "ResNet18",
    definition: Definition::BuiltIn(|_| resnet([2; 4], 64, Block::Basic)),
    patch_size: None,
    pretrained: Some(Pretrained {
        name: "resnet18.tv_in1k",
        sha256: Some("694f673df6520a3158624e8a89af086f59923ee4cd7436fe5bc3bc71d295ad81"),
        bytes: Some(46_807_446),
        commit: Some("bbd144b3e5565108aad885f145491d11bc6ce807"),
        licence: "BSD-3-Clause",
        torchvision_file: Some("resnet18-f37072fd.pth"),
    }),
    fine_tuning: FINE_TUNING,
    cost: 1.4,
});

pub(crate) const RESNET34: Model = Model(&Spec {
    name: "resnet34",
    title: "ResNet34",
    definition: Definition::BuiltIn(|_| resnet([3, 4, 6, 3], 64, Block::Basic)),
    patch_size: None,
    pretrained: Some(Pretrained {
        name: "resnet34.tv_in1k",
        sha256: Some("0bb82595a564991a9d424708b33f5d843f5aaed7f6c0886ff10849ff97022235"),
        bytes: Some(87_278_522),
        commit: Some("1b7b21cca82ff974d341713f777bf740c2db38c4"),
        licence: "BSD-3-Clause",
        torchvision_file: Some("resnet34-b627a593.pth"),
    }),
    fine_tuning: FINE_TUNING,
    cost: 2.6,
});

pub(crate) const RESNET50: Model = Model(&Spec {
    name: "resnet50",
    title: "ResNet50",
    definition: Definition::BuiltIn(|_| resnet([3, 4, 6, 3], 64, Block::Bottleneck)),
    patch_size: None,
    pretrained: Some(Pretrained {
        name: "resnet50.tv_in1k",
        sha256: Some("5d061a3c593d795bfe682d9b152bafbcf550579873492def3515b46db1189888"),
        bytes: Some(102_469_840),
        commit: Some("78f3ecfdb38e06d9b8397f662e7ab8fee96026fa"),
        licence: "BSD-3-Clause",
        torchvision_file: Some("resnet50-0676ba61.pth"),
    }),
    fine_tuning: FINE_TUNING,
    cost: 4.5,
});

/// ResNet18 with a quarter of the channels, for the demo set and for tests.
pub(crate) const TINY: Model = Model(&Spec {
    name: "tiny",
    title: "ResNet18 with few channels",
    definition: Definition::BuiltIn(|_| resnet([2; 4], 16, Block::Basic)),
    patch_size: None,
    pretrained: None,
    fine_tuning: FINE_TUNING,
    cost: 0.15,
});

#[derive(Clone, Copy)]
enum Block {
    /// Two 3×3 convolutions.
    Basic,
    /// A 3×3 convolution between two 1×1 convolutions, with four times as many output channels.
    Bottleneck,
}

/// A ResNet with the given depth of each stage. The first stage has `width` channels, and each later one twice as many.
fn resnet(depths: [usize; 4], width: usize, kind: Block) -> Architecture {
    let conv = Conv::new("conv1".into(), 3, width, 7, 2);
    let stem = ConvBn {
        max_pool: true,
        ..ConvBn::new(conv, "bn1".into(), Some(Activation::Relu))
    };
    let mut stages = vec![BackboneStage::new("stem", vec![Layer::ConvBn(stem)])];
    let (mut channels, last) = (width, depths.iter().sum::<usize>() - 1);
    for (stage, depth) in depths.into_iter().enumerate() {
        let name = format!("layer{}", stage + 1);
        let before: usize = depths[..stage].iter().sum();
        let blocks = (0..depth).map(|index| {
            let stride = if stage > 0 && index == 0 { 2 } else { 1 };
            let branch = Branch::new(format!("{name}.{index}"), before + index, last);
            let block = block(branch, channels, width << stage, stride, kind);
            channels = block.last.conv.output;
            Layer::ResNetBlock(block)
        });
        stages.push(BackboneStage::new(&name, blocks.collect()));
    }
    Architecture {
        stages,
        pool: Pool::Mean,
        pre_logits: Vec::new(),
        features: channels,
        taps: Vec::new(),
        classifier: "fc",
    }
}

fn block(branch: Branch, input: usize, width: usize, stride: usize, kind: Block) -> ResNetBlock {
    let name = &branch.name;
    let conv = |number: usize, input, output, kernel, stride, activation| {
        let [conv, norm] = ["conv", "bn"].map(|part| format!("{name}.{part}{number}"));
        let conv = Conv::new(conv, input, output, kernel, stride);
        ConvBn::new(conv, norm, activation)
    };
    let relu = Some(Activation::Relu);
    let (body, last) = match kind {
        Block::Basic => (
            vec![conv(1, input, width, 3, stride, relu)],
            conv(2, width, width, 3, 1, None),
        ),
        Block::Bottleneck => (
            vec![
                conv(1, input, width, 1, 1, relu),
                conv(2, width, width, 3, stride, relu),
            ],
            conv(3, width, 4 * width, 1, 1, None),
        ),
    };
    let output = last.conv.output;
    let shortcut = (input != output).then(|| {
        let conv = Conv::new(format!("{name}.downsample.0"), input, output, 1, stride);
        ConvBn::new(conv, format!("{name}.downsample.1"), None)
    });
    ResNetBlock {
        branch,
        body,
        last,
        shortcut,
    }
}
