//! Decodes an image file to bytes according to a [`Transform`]. The pixels of an opaque 8-bit image match those of
//! Pillow and torchvision. The crate `raster` reads the files that hold measurements.
//!
//! This module is independent of manifests, tensors and threads. The same bytes give the same pixels on every
//! worker, and an undecodable file is an error, never a panic. The format is detected from the file's
//! content, not from its name.

mod alpha;
mod colour;
mod depth;
mod formats;
mod gif;
mod jpeg;
mod measurements;
mod orientation;
mod resize;
mod tiff;
mod transform;

use std::panic::{AssertUnwindSafe, catch_unwind};

use dataset::image_file::{ImageFile, ReadError};
use image::metadata::Orientation;
use models::ImageSize;
use models::preprocessing::{ExifOrientation, Preprocessing, Resize};
use raster::Raster;
use raster::profile::{Observation, Photograph};
pub(crate) use resize::padded;
pub use transform::Transform;

/// The maximum number of pixels in an image, since a header can claim any size. It is the limit above which
/// Pillow raises `DecompressionBombError`: twice `Image.MAX_IMAGE_PIXELS`.
pub const MAX_PIXELS: u64 = 178_956_970;

/// The maximum width or height of an image, since resizing needs memory for each pixel of a side. An image of
/// this width and height 1, scaled to the largest image size, still has a 32-bit width.
const MAX_SIDE: usize = 900_000;

/// The reason why an image file cannot be decoded. The caller prefixes the message with the file's name.
#[derive(Debug, thiserror::Error)]
pub enum DecodeError {
    /// The file could not be read.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// The file is empty.
    #[error("is empty")]
    Empty,
    /// The file is not in a supported format. The string says what it is and what to do about it.
    #[error("is {0}")]
    UnknownFormat(&'static str),
    /// The JPEG stops before its end-of-image marker.
    #[error("is truncated: no end-of-image marker")]
    Truncated,
    /// The image has more than [`MAX_PIXELS`] pixels, or its width or height exceeds the limit.
    #[error("is {width}x{height} pixels; the limit is {MAX_PIXELS} pixels, or {MAX_SIDE} per side")]
    TooManyPixels {
        /// The width according to the header.
        width: usize,
        /// The height according to the header.
        height: usize,
    },
    /// The JPEG has far more scans than any encoder writes.
    #[error("is a JPEG of {0} scans, more than the limit of {limit}", limit = jpeg::MAX_SCANS)]
    TooManyScans(usize),
    /// The file is malformed, or uses an unsupported feature of its format (such as lossless JPEG, or TIFF
    /// with CIELAB or Zstandard compression).
    #[error("is corrupt or unsupported: {0}")]
    Corrupt(String),
    #[error(transparent)]
    Raster(#[from] raster::Error),
}

/// A decoded image at its original size.
struct Image {
    /// The pixels as interleaved RGB bytes in row-major order.
    rgb: Vec<u8>,
    width: u32,
    height: u32,
}

/// The pixels of an image as its file stores them.
enum Stored {
    Rgb(Image),
    /// A JPEG with its width and height. Each row is converted to RGB as it is resized, within the CPU's cache.
    Planes(kernels::jpeg::Planes, u32, u32),
}

/// The input of resizing. Only the result is turned upright, which has far fewer pixels than a photograph.
struct Original {
    stored: Stored,
    orientation: Orientation,
}

impl From<Image> for Original {
    fn from(upright: Image) -> Self {
        Self {
            stored: Stored::Rgb(upright),
            orientation: Orientation::NoTransforms,
        }
    }
}

impl Original {
    /// Returns the size of the upright image.
    fn size(&self) -> ImageSize {
        let (Stored::Rgb(Image { width, height, .. }) | Stored::Planes(_, width, height)) =
            self.stored;
        orientation::upright(ImageSize::new(height, width), self.orientation)
    }

    fn into_upright(self) -> Image {
        let image = match self.stored {
            Stored::Rgb(image) => image,
            Stored::Planes(planes, width, height) => Image {
                rgb: planes.to_rgb(),
                width,
                height,
            },
        };
        orientation::turn(image, self.orientation)
    }
}

/// Decodes and resizes an image file, which may lie in an archive. Returns each of its
/// [layers](Preprocessing::layers) as interleaved bytes in row-major order, followed by those of the larger copy if `transform` asks for one.
pub fn decode_file(file: &ImageFile, transform: Transform) -> Result<Vec<u8>, DecodeError> {
    decode_bytes(&file.read()?, transform)
}

/// Like [`decode_file`], for a file that is already in memory.
pub fn decode_bytes(bytes: &[u8], transform: Transform) -> Result<Vec<u8>, DecodeError> {
    Ok(Unresized::decode(bytes, transform.preprocessing)?.resized(transform))
}

/// The layers of a decoded image, from which several sizes can be made.
pub(crate) struct Unresized(Vec<Original>);

impl Unresized {
    pub(crate) fn decode(bytes: &[u8], preprocessing: Preprocessing) -> Result<Self, DecodeError> {
        Ok(Self(original(bytes, preprocessing)?.0))
    }

    pub(crate) fn size(&self) -> ImageSize {
        self.0[0].size()
    }

    /// Applies the sizes and the resizing of `transform`, and none of its other settings.
    pub(crate) fn resized(&self, transform: Transform) -> Vec<u8> {
        resized(&self.0, transform)
    }
}

/// Like [`decode_bytes`], but also returns what is compared with the profile of a model's training images.
pub fn decode_and_observe(
    file: &[u8],
    transform: Transform,
) -> Result<(Vec<u8>, Observation), DecodeError> {
    let preprocessing = &transform.preprocessing;
    let (layers, raster) = original(file, *preprocessing)?;
    let pixels = resized(&layers, transform);
    let observation = match raster {
        Some(raster) => Observation::of_raster(file, &raster, &pixels, preprocessing),
        None => observe_photograph(file, &pixels, preprocessing),
    };
    Ok((pixels, observation))
}

/// Returns the observation of [`decode_and_observe`]. A photograph needs no decoding if its `pixels` are known.
pub fn observe(
    file: &[u8],
    pixels: Option<Vec<u8>>,
    preprocessing: Preprocessing,
) -> Result<Observation, DecodeError> {
    match pixels.filter(|_| is_read_as_photograph(file, preprocessing)) {
        Some(pixels) => Ok(observe_photograph(file, &pixels, &preprocessing)),
        None => Ok(decode_and_observe(file, Transform::plain(preprocessing))?.1),
    }
}

fn observe_photograph(file: &[u8], pixels: &[u8], preprocessing: &Preprocessing) -> Observation {
    let is_deep = measurements::has_deep_samples(file);
    Observation::of_photograph(Photograph { file, is_deep }, pixels, preprocessing)
}

/// Returns the size that an image file has before it is resized. The header of a JPEG suffices for that.
pub(crate) fn size(bytes: &[u8], preprocessing: Preprocessing) -> Result<ImageSize, DecodeError> {
    match bytes.starts_with(&jpeg::START_OF_IMAGE) && preprocessing.jpeg_draft == 0 {
        true => jpeg::size(bytes, preprocessing),
        false => Ok(Unresized::decode(bytes, preprocessing)?.size()),
    }
}

fn resized(layers: &[Original], transform: Transform) -> Vec<u8> {
    let copy = |size| {
        layers
            .iter()
            .map(move |layer| resize::resize(layer, size, transform.preprocessing.resize))
    };
    let append = |mut all: Vec<u8>, next| {
        all.extend(next);
        all
    };
    transform
        .sizes()
        .flat_map(copy)
        .reduce(append)
        .unwrap_or_default()
}

/// Returns the layers of an image, of which there is at least one, and its measurements unless it is a photograph.
fn original(
    bytes: &[u8],
    preprocessing: Preprocessing,
) -> Result<(Vec<Original>, Option<Raster>), DecodeError> {
    if is_read_as_photograph(bytes, preprocessing) {
        let image = photograph(bytes, preprocessing)?;
        return Ok((vec![image], None));
    }
    let raster = match raster::read(bytes, &preprocessing)? {
        Some(raster) => raster,
        None if preprocessing.intensity_range.is_fixed()
            && measurements::has_deep_samples(bytes) =>
        {
            return Err(DecodeError::UnknownFormat(
                "a PGM, PPM or CMYK file of 16 bits, to which no --intensity-range applies: convert it to PNG",
            ));
        }
        None => measurements::of_photograph(photograph(bytes, preprocessing)?),
    };
    check_size(raster.width as usize, raster.height as usize)?;
    Ok((measurements::layers(&raster, &preprocessing)?, Some(raster)))
}

fn is_read_as_photograph(bytes: &[u8], preprocessing: Preprocessing) -> bool {
    // A DICOM file may be a TIFF file too.
    let is_tiff = bytes.starts_with(b"II*\0") || bytes.starts_with(b"MM\0*");
    let is_photograph =
        is_tiff || raster::Format::of(bytes).is_none_or(raster::Format::holds_photographs);
    let has_rows_as_pages = || {
        preprocessing.declarations.has_masks()
            && raster::tiff::Contents::of(bytes).is_ok_and(|tiff| tiff.shape_of_rows().is_some())
    };
    is_photograph && !preprocessing.reads_measurements() && !has_rows_as_pages()
}

fn photograph(bytes: &[u8], preprocessing: Preprocessing) -> Result<Original, DecodeError> {
    if bytes.is_empty() {
        Err(DecodeError::Empty)
    } else if bytes.starts_with(&jpeg::START_OF_IMAGE) {
        jpeg::decode(bytes, preprocessing)
    } else {
        catch_panic(|| formats::decode(bytes, preprocessing))
    }
}

/// Runs a decoder, and turns a panic into an error for that file: the decoders contain asserts and unwraps,
/// and one bad file must not end a run. The decoder is dropped, so no state survives.
fn catch_panic<T>(decoder: impl FnOnce() -> Result<T, DecodeError>) -> Result<T, DecodeError> {
    catch_unwind(AssertUnwindSafe(decoder)).unwrap_or_else(|panic| {
        // libjpeg's errors arrive as panics whose payload is the message.
        let said = panic.downcast_ref::<String>();
        let said = said.map_or("the decoder panicked", String::as_str);
        Err(DecodeError::Corrupt(said.to_owned()))
    })
}

fn check_size(width: usize, height: usize) -> Result<(), DecodeError> {
    let pixels = (width as u64).saturating_mul(height as u64);
    if pixels > MAX_PIXELS || width.max(height) > MAX_SIDE {
        Err(DecodeError::TooManyPixels { width, height })
    } else {
        Ok(())
    }
}
