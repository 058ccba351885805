//! What happens to a decoded image before the network sees it, in training, prediction and export.

use clap::ValueEnum;

/// Mean of ImageNet's channels R, G, B in 0–1, as torchvision's models expect it:
/// <https://docs.pytorch.org/vision/stable/models.html>.
pub const MEAN: [f32; 3] = [0.485, 0.456, 0.406];
/// Standard deviation of the same channels.
pub const DEVIATION: [f32; 3] = [0.229, 0.224, 0.225];
/// What letterboxing fills with: R, G and B of that mean as bytes, so that it becomes nearly 0.
pub const FILL: [u8; 3] = [124, 116, 104];

/// How an image becomes a square.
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
    /// The one of this name, as flags and files give it.
    pub fn named(name: &str) -> Option<Self> {
        Self::from_str(name, false).ok()
    }
}
