//! The levels of data augmentation, and the extra image copies that they need.

use std::fmt;
use std::str::FromStr;

use clap::ValueEnum;
use declaration::{below_one, display_as_word};
use protocol::ImageSize;

/// The level of data augmentation. Each level includes the previous ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Augment {
    /// No augmentation
    None,
    /// Flip images with the probabilities --hflip and --vflip, as torchvision's RandomHorizontalFlip
    Flip,
    /// Also crop at random, as torchvision's RandomResizedCrop. Crops come from a second copy at 8/7 of --image-size,
    /// so decoded images take 2.3 times the memory
    Standard,
    /// Also apply two random operations of magnitude 9, as torchvision's RandAugment
    Randaugment,
}

/// Where images are cropped, flipped and rotated.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum AugmentOn {
    /// On the CPU, with the pixels of torchvision's crops and flips
    Host,
    /// On the training device, which frees the CPU if that is a GPU
    Device,
    /// `device` on a GPU, except with --augment randaugment; otherwise `host`
    Auto,
}

display_as_word!(Augment, AugmentOn);

/// The probability of a flip.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum FlipChance {
    /// 0.5, unless the plan of an epoch turns the flip off because it swaps two classes.
    Auto,
    Fixed(f64),
}

impl FlipChance {
    pub const NEVER: Self = Self::Fixed(0.0);

    pub fn value(self) -> f64 {
        match self {
            Self::Auto => 0.5,
            Self::Fixed(chance) => chance,
        }
    }
}

impl FromStr for FlipChance {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "auto" => Ok(Self::Auto),
            _ => below_one(text).map(Self::Fixed),
        }
    }
}

impl fmt::Display for FlipChance {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Auto => formatter.write_str("auto"),
            Self::Fixed(chance) => chance.fmt(formatter),
        }
    }
}

impl Augment {
    /// Returns the size of the larger copy from which random crops are taken, or `None` if this level
    /// does not crop. Validation keeps using the copy at `image_size`, so that it sees the same pixels as
    /// inference.
    pub fn larger(self, image_size: ImageSize) -> Option<ImageSize> {
        (self >= Self::Standard).then(|| image_size.map(|side| side + side / 7))
    }
}
