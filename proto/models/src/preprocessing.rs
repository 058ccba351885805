//! The preprocessing of a decoded image, shared by training, prediction and export.

use clap::ValueEnum;

/// The mean of ImageNet's R, G and B channels on a scale of 0–1, as torchvision's models expect it:
/// <https://docs.pytorch.org/vision/stable/models.html>.
pub const MEAN: [f32; 3] = [0.485, 0.456, 0.406];
/// The standard deviation of ImageNet's R, G and B channels on a scale of 0–1.
pub const DEVIATION: [f32; 3] = [0.229, 0.224, 0.225];
/// The padding colour for letterboxing: ImageNet's mean as bytes, which normalises to nearly 0.
pub const FILL: [u8; 3] = [124, 116, 104];

/// How an image is resized to a square.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, ValueEnum)]
pub enum Resize {
    /// Each side is scaled by its own factor, as torchvision's Resize((S, S)) does
    #[default]
    Squash,
    /// The shorter side is scaled, and the middle kept: torchvision's Resize(S), CenterCrop(S)
    Crop,
    /// The longer side is scaled, and the rest filled with the mean colour of ImageNet, as by Pillow's
    /// ImageOps.pad
    Letterbox,
}

impl Resize {
    /// Parses the name used in flags and files.
    pub fn named(name: &str) -> Option<Self> {
        Self::from_str(name, false).ok()
    }
}
