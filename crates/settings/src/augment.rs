//! The levels of data augmentation, and the extra image copies that they need.

use clap::ValueEnum;
use protocol::ImageSize;

/// The level of data augmentation. Each level includes the previous ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Augment {
    /// No augmentation
    None,
    /// Flip images with the probabilities --hflip and --vflip, as torchvision's RandomHorizontalFlip
    Flip,
    /// Also crop at random, as torchvision's RandomResizedCrop. Crops are taken from a second cached copy at
    /// 8/7 of --image-size, so decoded images take 2.3 times the memory
    Standard,
    /// Also apply two random operations of magnitude 9, as torchvision's RandAugment
    Randaugment,
}

/// Where images are cropped, flipped and rotated.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum AugmentOn {
    /// On the CPU, with the pixels of torchvision's crops and flips
    Host,
    /// On the device that trains, with one call of grid_sample for each batch
    Device,
    /// On the device if it is a GPU and --augment is not randaugment, and otherwise on the host
    Auto,
}

impl Augment {
    /// Returns the size of the larger copy from which random crops are taken, or `None` if this level
    /// does not crop. Validation keeps using the copy at `image_size`, so that it sees the same pixels as
    /// inference.
    pub fn larger(self, image_size: ImageSize) -> Option<ImageSize> {
        (self >= Self::Standard).then(|| image_size.map(|side| side + side / 7))
    }
}
