//! The preprocessing of a decoded image: its size, resize mode and EXIF orientation.

use models::preprocessing::Resize;
use settings::preprocessing::Preprocessing;

/// The preprocessing settings that determine the pixels of a decoded image.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Transform {
    /// The side length of the square output in pixels.
    pub size: u32,
    /// The side length of a second, larger copy, from which training takes random crops.
    pub larger: Option<u32>,
    /// How a non-square image is made square.
    pub resize: Resize,
    /// Whether the EXIF orientation is applied.
    pub exif_orientation: ExifOrientation,
}

/// How the EXIF orientation tag is handled.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum ExifOrientation {
    /// Keep the pixels as stored, like torchvision's `ImageFolder`.
    #[default]
    Ignore,
    /// Rotate or flip the image as tagged, like Pillow's `ImageOps.exif_transpose`.
    Apply,
}

impl ExifOrientation {
    /// Parses the name used in flags and files.
    pub fn named(name: &str) -> Option<Self> {
        [Self::Ignore, Self::Apply]
            .into_iter()
            .find(|one| one.name() == name)
    }

    /// Returns the name used in flags and files.
    pub fn name(self) -> &'static str {
        match self {
            Self::Ignore => "ignore",
            Self::Apply => "apply",
        }
    }
}

impl Transform {
    /// Returns the transform of a run.
    pub fn new(size: u32, larger: Option<u32>, preprocessing: Preprocessing) -> Self {
        let applies =
            preprocessing.exif_orientation == settings::preprocessing::ExifOrientation::Apply;
        Self {
            size,
            larger,
            resize: preprocessing.resize,
            exif_orientation: if applies {
                ExifOrientation::Apply
            } else {
                ExifOrientation::Ignore
            },
        }
    }

    /// Returns the side length of each copy of an image, in storage order.
    pub fn sides(self) -> impl Iterator<Item = u32> {
        [self.size].into_iter().chain(self.larger)
    }

    /// Returns torchvision's `Resize((size, size))`, which ignores the EXIF orientation.
    pub const fn squash(size: u32) -> Self {
        Self {
            size,
            larger: None,
            resize: Resize::Squash,
            exif_orientation: ExifOrientation::Ignore,
        }
    }
}
