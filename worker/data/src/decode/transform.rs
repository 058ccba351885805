//! What becomes of a decoded image: its size, its shape, and whether EXIF turns it.

use models::preprocessing::Resize;

/// All that decides the pixels which a file becomes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Transform {
    /// Pixels a side.
    pub size: u32,
    /// Pixels a side of a second copy, of which training takes random parts.
    pub larger: Option<u32>,
    /// How an image that is no square becomes one.
    pub resize: Resize,
    /// Whether EXIF turns it.
    pub exif_orientation: ExifOrientation,
}

/// What becomes of the orientation that a camera wrote.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum ExifOrientation {
    /// The pixels stay as they are stored: torchvision's `ImageFolder`.
    #[default]
    Ignore,
    /// Pillow's `ImageOps.exif_transpose`.
    Apply,
}

impl ExifOrientation {
    /// The one of this name, as flags and files give it.
    pub fn named(name: &str) -> Option<Self> {
        [Self::Ignore, Self::Apply]
            .into_iter()
            .find(|one| one.name() == name)
    }

    /// The name in flags and files.
    pub fn name(self) -> &'static str {
        match self {
            Self::Ignore => "ignore",
            Self::Apply => "apply",
        }
    }
}

impl Transform {
    /// Pixels a side of all copies that are made, one behind the other.
    pub fn sides(self) -> impl Iterator<Item = u32> {
        [self.size].into_iter().chain(self.larger)
    }

    /// What the notebook does: a square of this side, nothing turned.
    pub const fn squash(size: u32) -> Self {
        Self {
            size,
            larger: None,
            resize: Resize::Squash,
            exif_orientation: ExifOrientation::Ignore,
        }
    }
}
