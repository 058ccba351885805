//! What the classifier of a network reads: the last layer alone, or also earlier ones.
//!
//! A *multilayer head* taps six evenly spaced residual blocks. Its input is the pooled last layer, followed by these
//! rows for each tap, which have one value per channel:
//!
//! ```text
//! class token (only in a Vision Transformer), mean, maximum, standard deviation, 16 means on a grid of 4 × 4
//! ```

use crate::architecture::{Architecture, InputShape, Tap};
use crate::layer::Layer;

/// The number of blocks that a multilayer head taps.
const TAPS: usize = 6;

/// The layers that a classifier reads.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Readout {
    #[default]
    LastLayer,
    Multilayer,
}

impl Readout {
    /// The entry in the metadata of weights that have a multilayer head. Other weights lack its key.
    pub const METADATA: (&str, &str) = ("head", "multilayer");
    /// The most images that span the basis of a multilayer head's fit. Its time grows with the cube of this number.
    pub const BASIS_IMAGES: usize = 2048;
    /// The most validation images that the refit of a multilayer head adds.
    pub const MAX_REFITTED_IMAGES: usize = 10_000;

    /// Returns the readout of the weights whose metadata `entry` looks up.
    pub fn from_metadata<T: AsRef<str>>(entry: impl FnOnce(&str) -> Option<T>) -> Self {
        let (key, multilayer) = Self::METADATA;
        match entry(key) {
            Some(value) if value.as_ref() == multilayer => Self::Multilayer,
            _ => Self::LastLayer,
        }
    }
}

impl Tap {
    /// The side of the grid. Its cells are those of `torch.nn.AdaptiveAvgPool2d`.
    pub const GRID: usize = 4;

    /// The kinds of features that the tap yields, in their order.
    fn groups(&self) -> impl Iterator<Item = FeatureGroup> {
        let single_rows = 3 + usize::from(self.has_class_token);
        let rows = std::iter::repeat_n(1, single_rows).chain([Self::GRID * Self::GRID]);
        rows.map(|rows| FeatureGroup {
            rows,
            channels: self.channels,
        })
    }
}

/// Consecutive inputs of a classifier that are of one kind, such as the maxima of a tap. They are laid out as
/// `[rows, channels]`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FeatureGroup {
    pub rows: usize,
    pub channels: usize,
}

impl FeatureGroup {
    pub fn width(self) -> usize {
        self.rows * self.channels
    }
}

impl Architecture {
    /// Gives the classifier of a built-in model this `readout`. `input` is the shape that the architecture is for.
    #[must_use]
    pub fn with_readout(mut self, readout: Readout, input: InputShape) -> Self {
        if readout == Readout::Multilayer {
            let blocks = self.blocks(input);
            let ends = (1..=TAPS).map(|part| (part * blocks.len()).div_ceil(TAPS));
            let tapped = ends.filter_map(|end| blocks.get(end.checked_sub(1)?));
            self.taps = tapped.cloned().collect();
            self.taps.dedup();
        }
        self
    }

    pub fn readout(&self) -> Readout {
        match self.taps.is_empty() {
            true => Readout::LastLayer,
            false => Readout::Multilayer,
        }
    }

    /// The groups of the classifier's inputs, in their order. The first is the pooled last layer.
    pub fn feature_groups(&self) -> Vec<FeatureGroup> {
        let last_layer = FeatureGroup {
            rows: 1,
            channels: self.features,
        };
        let tapped = self.taps.iter().flat_map(Tap::groups);
        std::iter::once(last_layer).chain(tapped).collect()
    }

    /// The number of inputs of the classifier.
    pub fn classifier_inputs(&self) -> usize {
        let groups = self.feature_groups().into_iter();
        groups.map(FeatureGroup::width).sum()
    }

    /// Estimates the bytes of host memory in which each worker fits a multilayer head with so many `outputs` to the
    /// `training` images, and then to the `refitted` validation images too.
    pub fn multilayer_fit_bytes(&self, training: usize, refitted: usize, outputs: usize) -> u64 {
        let images =
            protocol::steps_of_head(training, 1) + refitted.min(Readout::MAX_REFITTED_IMAGES);
        let (basis, features) = (images.min(Readout::BASIS_IMAGES), self.classifier_inputs());
        // The factors count the float32 copies of each matrix that exist at the same time.
        let throughout = basis * features + 12 * basis * basis;
        let to_span = basis * features + self.feature_groups().len() * basis * basis;
        let to_solve = 4 * images * basis + 9 * images * outputs + 4 * features * outputs;
        (size_of::<f32>() * (throughout + to_span.max(to_solve))) as u64
    }

    /// Returns a tap for each residual branch. A block of a transformer has two, and is a stage of its own. The number
    /// of its blocks is a multiple of [`TAPS`], so only the second branch of a block is ever tapped.
    fn blocks(&self, input: InputShape) -> Vec<Tap> {
        let has_class_token = self.patch_grid().is_some();
        let stages = self.stages.iter();
        let layers = stages.flat_map(|stage| stage.layers.iter().map(move |layer| (stage, layer)));
        let mut blocks = Vec::new();
        for (index, ((stage, layer), output)) in layers.zip(self.output_shapes(input)).enumerate() {
            let module = match layer {
                Layer::Residual(..) if has_class_token => &stage.name,
                Layer::Residual(_, branch) => &branch.name,
                Layer::ResNetBlock(block) => &block.branch.name,
                _ => continue,
            };
            blocks.push(Tap {
                module: module.clone(),
                depth: index + 1,
                channels: output.channels,
                size: output.size,
                has_class_token,
            });
        }
        blocks
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Model;

    fn multilayer(name: &str, side: u32) -> Architecture {
        let architecture = Model::named(name).unwrap().architecture(side);
        architecture.with_readout(Readout::Multilayer, side.into())
    }

    #[test]
    fn convnext_is_tapped_at_every_third_block() {
        let architecture = multilayer("convnext_tiny", 128);
        let taps = architecture.taps.iter();
        let taps = Vec::from_iter(taps.map(|tap| (&*tap.module, tap.channels, tap.size.width)));
        let expected = [
            ("stages.0.blocks.2", 96, 32),
            ("stages.1.blocks.2", 192, 16),
            ("stages.2.blocks.2", 384, 8),
            ("stages.2.blocks.5", 384, 8),
            ("stages.2.blocks.8", 384, 8),
            ("stages.3.blocks.2", 768, 4),
        ];
        assert_eq!(taps, expected);
        assert_eq!(architecture.classifier_inputs(), 768 + 19 * 2208);
    }

    #[test]
    fn the_memory_of_a_fit_grows_with_the_fitted_images_times_the_outputs() {
        let architecture = multilayer("convnext_tiny", 128);
        let gigabytes = |images, refitted, outputs| {
            architecture.multilayer_fit_bytes(images, refitted, outputs) / 1_000_000_000
        };
        assert_eq!(
            [gigabytes(40_000, 0, 10), gigabytes(50_000, 0, 10_000)],
            [1, 27]
        );
        assert_eq!(
            [
                gigabytes(900_000, 0, 10_000),
                gigabytes(900_000, 90_000, 10_000)
            ],
            [27, 30]
        );
    }

    #[test]
    fn a_transformer_is_tapped_at_the_end_of_every_second_block() {
        let architecture = multilayer("vit_small_patch14_dinov2", 168);
        for (tap, block) in architecture.taps.iter().zip((1..12).step_by(2)) {
            assert_eq!(tap.module, format!("blocks.{block}"));
            // The stem has two layers, and so has each block.
            assert_eq!((tap.depth, tap.size), (2 * (block + 2), 12.into()));
        }
        assert_eq!(architecture.classifier_inputs(), 384 + 6 * 20 * 384);
    }

    #[test]
    fn every_model_has_six_taps_and_keeps_its_backbone() {
        for model in Model::ALL {
            let (plain, tapped) = (model.architecture(224), multilayer(model.name(), 224));
            assert_eq!(tapped.taps.len(), TAPS, "{model:?}");
            assert_eq!(tapped.backbone_tensors(), plain.backbone_tensors());
            assert_eq!(plain.classifier_inputs(), plain.features);
        }
    }
}
