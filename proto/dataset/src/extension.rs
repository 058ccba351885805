//! File name extensions, which decide what counts as an image.

use std::path::Path;

/// The image extensions: torchvision's `IMG_EXTENSIONS`, `gif`, and `jfif`, which Windows gives to some
/// JPEGs.
pub(crate) const IMAGES: [&str; 11] = [
    "jpg", "jpeg", "png", "ppm", "bmp", "pgm", "tif", "tiff", "webp", "gif", "jfif",
];

pub(crate) fn is_image(name: &str) -> bool {
    IMAGES.contains(&extension(name).as_str())
}

/// Returns the extension in lower case, or an empty string if there is none.
pub(crate) fn extension(name: impl AsRef<Path>) -> String {
    let extension = name.as_ref().extension().unwrap_or_default();
    extension.to_string_lossy().to_lowercase()
}
