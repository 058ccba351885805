//! The model registry. Each family is one file, with the tensor names that timm uses for it.

pub(crate) mod convnext;
mod efficientnet;
mod resnet;
pub(crate) mod vit;

use clap::ValueEnum;
use clap::builder::{PossibleValue, PossibleValuesParser};

use crate::model::Model;

impl Model {
    pub const RESNET18: Self = resnet::RESNET18;
    /// The small ResNet18 of the demo set and the tests. Neither timm nor torchvision has it.
    pub const TINY: Self = resnet::TINY;
    /// All models, in the order of `--help`.
    pub const ALL: &[Self] = &[
        resnet::RESNET18,
        resnet::RESNET34,
        resnet::RESNET50,
        convnext::TINY,
        convnext::SMALL,
        convnext::BASE,
        efficientnet::MOBILENET_V3,
        efficientnet::B0,
        vit::SMALL,
        vit::BASE,
        resnet::TINY,
    ];
    /// The value of `--model` that compares the [candidates](Self::CANDIDATES).
    pub const AUTO: &str = "auto";
    /// The candidates of `--model auto`, the fastest first.
    pub const CANDIDATES: &[Self] = &[
        efficientnet::MOBILENET_V3,
        efficientnet::B0,
        convnext::TINY,
        vit::SMALL,
    ];
    /// The backbones of `--recipe auto`, in order of preference.
    pub const BACKBONES: &[Self] = &[convnext::TINY, vit::SMALL, efficientnet::B0, vit::BASE];
    /// The number of backbones that are tried without `--effort thorough`. They are [candidates](Self::CANDIDATES) too.
    pub const SMALL_BACKBONES: usize = 3;

    /// A parser for `--model`, which accepts the name of any model and [`AUTO`](Self::AUTO).
    pub fn names_or_auto() -> PossibleValuesParser {
        let auto =
            PossibleValue::new(Self::AUTO).help("The best of several backbones for these images");
        let models = Self::ALL.iter().filter_map(Self::to_possible_value);
        PossibleValuesParser::new([auto].into_iter().chain(models))
    }

    pub fn is_resnet(self) -> bool {
        self.graph().is_none() && self.groups() == Self::RESNET18.groups()
    }
}

impl Default for Model {
    /// ResNet18, which is also the model of files that name none.
    fn default() -> Self {
        Self::RESNET18
    }
}

impl ValueEnum for Model {
    fn value_variants<'a>() -> &'a [Self] {
        Self::ALL
    }

    fn to_possible_value(&self) -> Option<PossibleValue> {
        let value = PossibleValue::new(self.name()).help(self.title());
        let tagged = self.pretrained().map(|weights| weights.name);
        Some(value.aliases(tagged).hide(*self == Self::TINY))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The counts are those of timm's models with a head for 1000 classes, at 224 pixels.
    #[test]
    fn each_model_has_as_many_parameters_as_in_timm() {
        let counts = [
            ("resnet18", 11_689_512),
            ("resnet34", 21_797_672),
            ("resnet50", 25_557_032),
            ("convnext_tiny", 28_589_128),
            ("convnext_small", 50_223_688),
            ("convnext_base", 88_591_464),
            ("mobilenetv3_large_100", 5_483_032),
            ("efficientnet_b0", 5_288_548),
            ("vit_small_patch14_dinov2", 22_013_800),
            ("vit_base_patch14_dinov2", 86_493_928),
        ];
        let models = Model::ALL.len();
        assert_eq!(counts.len(), models - 1, "all but the demo's model");
        for (name, count) in counts {
            let architecture = Model::named(name).unwrap().architecture(224);
            assert_eq!(architecture.parameters(1000), count, "{name}");
        }
    }

    /// The rates are the `drop_prob` of timm's `DropPath` modules with a `drop_path_rate` of 1, where there is one.
    #[test]
    fn stochastic_depth_rises_over_the_blocks_as_in_timm() {
        let of = |blocks: &[u8], last| {
            Vec::from_iter(blocks.iter().map(|&index| f64::from(index) / last))
        };
        let each = |blocks: u8| of(&Vec::from_iter(0..blocks), f64::from(blocks - 1));
        let twice = each(12).into_iter().flat_map(|rate| [rate; 2]);
        for (name, rates) in [
            ("resnet18", each(8)),
            ("resnet50", each(16)),
            ("convnext_base", each(36)),
            ("vit_base_patch14_dinov2", twice.collect()),
            (
                "efficientnet_b0",
                of(&[2, 4, 6, 7, 9, 10, 12, 13, 14], 16.0),
            ),
            (
                "mobilenetv3_large_100",
                of(&[0, 2, 4, 5, 7, 8, 9, 11, 13, 14], 16.0),
            ),
        ] {
            let architecture = Model::named(name).unwrap().architecture(224);
            let depths = architecture.branches().map(|branch| branch.depth);
            assert_eq!(Vec::from_iter(depths), rates, "{name}");
            let names = architecture.branches().map(|branch| &branch.name);
            assert_eq!(
                std::collections::BTreeSet::from_iter(names).len(),
                rates.len(),
                "{name}"
            );
        }
    }

    #[test]
    fn each_model_has_distinct_names_and_fine_tunes_some_of_its_stages() {
        for model in Model::ALL {
            let architecture = model.architecture(224);
            let tensors = architecture.tensors(2);
            let mut names: Vec<_> = tensors.iter().map(|tensor| &tensor.name).collect();
            names.sort();
            names.dedup();
            assert_eq!(names.len(), tensors.len(), "{model:?}");
            assert!(model.fine_tuning().frozen_stages < architecture.stages.len());
            if let Some(weights) = model.pretrained() {
                assert_eq!(Model::named(weights.name), Some(*model));
                assert!(weights.sha256.is_none_or(|sum| sum.len() == 64));
            }
        }
    }
}
