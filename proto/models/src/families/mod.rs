//! The model registry. Each family is one file, with the tensor names that timm uses for it.

mod convnext;
mod efficientnet;
pub(crate) mod resnet;
mod vit;

use crate::model::Model;

pub(crate) const ALL: &[Model] = &[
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

/// The models that `--model auto` compares, the fastest first. The number is the time of a forward pass on a CPU,
/// relative to the first.
pub(crate) const CANDIDATES: &[(Model, f64)] = &[
    (efficientnet::MOBILENET_V3, 1.0),
    (efficientnet::B0, 1.7),
    (convnext::TINY, 7.0),
    (vit::SMALL, 7.0),
];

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
        assert_eq!(counts.len(), ALL.len() - 1, "all but the demo's model");
        for (name, count) in counts {
            let architecture = Model::named(name).unwrap().architecture(224);
            assert_eq!(architecture.parameters(1000), count, "{name}");
        }
    }

    #[test]
    fn each_model_has_distinct_names_and_fine_tunes_some_of_its_stages() {
        for model in ALL {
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
