//! The settings that turn an image file into pixels. A run stores them, and every consumer of its model follows
//! them. Each is declared once, as a field of [`Preprocessing`], and cannot change on a resume.

use clap::{Args, ValueEnum};
use models::preprocessing::Resize;

/// The values with which images are read as by torchvision's `ImageFolder`. They apply to `--recipe notebook`, and
/// to stored runs that lack a setting.
pub const TORCHVISION: &[(&str, &str)] = &[("exif-orientation", "ignore")];

#[derive(Debug, Clone, Copy, PartialEq, Eq, Args)]
#[command(next_help_heading = "Data")]
pub struct Preprocessing {
    /// How an image is resized to a square of --image-size
    #[arg(long, value_name = "KIND", default_value = "squash")]
    pub resize: Resize,

    /// Whether to apply the EXIF orientation of JPEG, PNG and WebP files
    #[arg(long, value_name = "KIND", default_value = "ignore")]
    pub exif_orientation: ExifOrientation,
}

/// How the EXIF orientation tag of an image is handled.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum ExifOrientation {
    /// Use the pixels as stored, as torchvision's ImageFolder does
    Ignore,
    /// Rotate and flip images upright, as Pillow's ImageOps.exif_transpose does
    Apply,
}
