//! The size and the preprocessing of a decoded image.

use models::preprocessing::Preprocessing;

/// Everything that determines the pixels of a decoded image. Image caches are keyed by it.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Transform {
    /// The side length of the square output in pixels.
    pub size: u32,
    /// The side length of a second, larger copy, from which training takes random crops.
    pub larger: Option<u32>,
    pub preprocessing: Preprocessing,
}

impl Transform {
    /// Returns the transform of a run.
    pub const fn new(size: u32, larger: Option<u32>, preprocessing: Preprocessing) -> Self {
        Self {
            size,
            larger,
            preprocessing,
        }
    }

    /// Returns the side length of each copy of an image, in storage order.
    pub fn sides(self) -> impl Iterator<Item = u32> {
        [self.size].into_iter().chain(self.larger)
    }

    /// Returns the transform of torchvision's `ImageFolder` with `Resize((size, size))`.
    pub const fn squash(size: u32) -> Self {
        Self::new(size, None, Preprocessing::TORCHVISION)
    }
}
