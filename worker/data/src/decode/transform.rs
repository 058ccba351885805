//! The copies of an image that are decoded.

use models::ImageSize;
use models::preprocessing::Preprocessing;
use protocol::signature::Signature;

/// Everything that determines the pixels of a decoded image. Image caches are keyed by it.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Transform {
    pub preprocessing: Preprocessing,
    /// The size of a second, larger copy, from which training takes random crops.
    pub larger: Option<ImageSize>,
}

impl Transform {
    /// Returns the transform for inference, which makes no larger copy.
    pub const fn plain(preprocessing: Preprocessing) -> Self {
        Self {
            preprocessing,
            larger: None,
        }
    }

    /// Returns the transform of torchvision's `ImageFolder` with `Resize((side, side))`.
    pub const fn squash(side: u32) -> Self {
        Self::plain(Preprocessing::TORCHVISION.at(ImageSize::square(side)))
    }

    /// Returns the size of the model's input.
    pub const fn size(&self) -> ImageSize {
        self.preprocessing.image_size
    }

    /// Returns the size of each copy of an image, in storage order.
    pub fn sizes(&self) -> impl Iterator<Item = ImageSize> + use<> {
        [self.size()].into_iter().chain(self.larger)
    }

    /// Returns the signature of a decoded image, by which duplicates are found. It is that of the mean of the layers.
    pub fn signature(&self, pixels: &[u8]) -> Signature {
        let (layers, bytes) = (self.preprocessing.layers(), 3 * self.size().area());
        let signature = match self.preprocessing.reads_measurements() {
            true => Signature::of_measurements,
            false => Signature::of,
        };
        if layers == 1 {
            return signature(&pixels[..bytes], self.size());
        }
        let mean = |at: usize| {
            let levels = (0..layers).map(|layer| usize::from(pixels[layer * bytes + at]));
            (levels.sum::<usize>() / layers) as u8
        };
        signature(&Vec::from_iter((0..bytes).map(mean)), self.size())
    }

    /// Returns the bytes of all copies of an image.
    pub fn bytes(&self) -> usize {
        self.sizes()
            .map(|size| self.preprocessing.bytes_at(size))
            .sum()
    }
}
