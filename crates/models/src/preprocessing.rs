//! The description of a model's input: its size and bands, and how an image file becomes such an input. A run stores it
//! in `config.toml` and in the metadata of its weights, and training, prediction and every export follow it.

use std::fmt;
use std::str::FromStr;

use clap::{Args, ValueEnum};
use declaration::{OnResume, Settings, display_as_word};
use protocol::ImageSize;

use crate::architecture::InputShape;
use crate::bands::{BandNames, Bands, Declarations, IntensityRange};

/// The mean of ImageNet's R, G and B channels on a scale of 0–1, as torchvision's models expect it:
/// <https://docs.pytorch.org/vision/stable/models.html>.
pub const IMAGENET_MEAN: &str = "0.485,0.456,0.406";
/// The standard deviation of ImageNet's R, G and B channels on a scale of 0–1.
pub const IMAGENET_STD: &str = "0.229,0.224,0.225";
/// The bounds of `--image-size`. A larger value is probably a typo: Caltech101's largest image is 3999 pixels high.
pub const MIN_SIDE: u32 = 32;
pub const MAX_SIDE: u32 = 4096;

const INTERPOLATION: &str = "bilinear, antialias";
/// The padding colour for letterboxing: ImageNet's mean as bytes, which normalises to nearly 0.
pub const FILL: [u8; 3] = [124, 116, 104];

/// The settings that turn an image file into pixels. Each field is also a flag, and cannot change on a resume.
#[derive(Debug, Clone, Copy, PartialEq, Args, Settings)]
#[command(next_help_heading = "Data")]
#[setting(on_resume = OnResume::INPUT, is_of_teacher)]
pub struct Preprocessing {
    /// Image size in pixels, or HxW [default: 224, or 96 or 128 for a ResNet on small files; demo: 64]
    #[arg(long, value_name = "PIXELS|HxW", default_value = "224", hide_default_value = true, value_parser = image_size)]
    #[setting(is_of_teacher = false, affects_speed)]
    pub image_size: ImageSize,

    /// How an image is resized to --image-size
    #[arg(long, value_name = "KIND", default_value = "squash")]
    pub resize: Resize,

    /// Whether to apply the EXIF orientation of JPEG, PNG and WebP files
    #[arg(long, value_name = "KIND", default_value = "apply")]
    pub exif_orientation: ExifOrientation,

    /// The background of transparent images
    #[arg(long, value_name = "KIND", default_value = "auto")]
    pub transparency: Transparency,

    /// How many bits of a 16-bit image are in use
    #[arg(long, value_name = "BITS", default_value = "auto")]
    pub bit_depth: BitDepth,

    /// Bands that the model gets: `rgb`, `all`, or numbers from 1, such as 4,3,2 or 1-8
    ///
    /// The pages of a TIFF file count as bands. `auto` takes all bands but transparency. `rgb` takes the grey levels or
    /// the colours. A model takes up to 64
    #[arg(long, value_name = "auto|rgb|all|BANDS", default_value = "auto")]
    pub bands: Bands,

    /// Names of the bands that the model gets, such as B4,B3,B2
    ///
    /// A TIFF file with these names is read by name, and other files by --bands. `auto` takes the names that most
    /// training images have
    #[arg(long, value_name = "auto|none|NAMES", default_value = "auto")]
    pub band_names: BandNames,

    /// Values that become black and white, for all bands or for each, such as -160:240 for a CT window
    ///
    /// `auto` estimates each band's range from the training images if they are DICOM files or arrays, or have negative
    /// or narrowly spread values. Otherwise it is `none`, as for photographs. `per-image` scales each image by its own
    /// percentiles, which suits MRI
    #[arg(
        long,
        value_name = "auto|none|per-image|LOW:HIGH",
        default_value = "auto",
        allow_hyphen_values = true
    )]
    pub intensity_range: IntensityRange,

    /// Which metadata of TIFF and DICOM files is applied to the pixel values
    ///
    /// It is applied before --intensity-range. `masks` applies no-data masks and the recorded shape, and `units` also the
    /// scale and the offset of a TIFF. In addition, a depth such as `12-bit` scales radiographs in DICOM files to that
    /// depth, and `window` scales each DICOM file from its own window to 0:1. `auto` chooses by the training images
    #[arg(
        long,
        value_name = "auto|ignore|masks|units|N-bit|window",
        default_value = "auto"
    )]
    pub declarations: Declarations,

    /// Whether to invert and turn TIFF and DICOM files that ask for it
    #[arg(long, value_name = "KIND", default_value = "apply")]
    pub presentation: PresentationTags,

    /// Decode a large JPEG at 1/2, 1/4 or 1/8 of its size, as long as both sides keep this many pixels, like Pillow's
    /// Image.draft. It is faster, and changes the pixels slightly. 0 decodes at full size
    #[arg(long, value_name = "PIXELS", default_value = "0")]
    #[setting(is_of_teacher = false)]
    pub jpeg_draft: u32,

    /// Mean of torchvision's Normalize, on a scale of 0 to 1. The weights' metadata or timm's config.json can change
    /// the default
    #[arg(long, value_name = "R,G,B", default_value = IMAGENET_MEAN)]
    #[setting(is_of_teacher = false)]
    pub mean: Channels,

    /// Standard deviation of torchvision's Normalize. Its default follows the weights too
    #[arg(long, value_name = "R,G,B", default_value = IMAGENET_STD, value_parser = Channels::positive)]
    #[setting(is_of_teacher = false)]
    pub std: Channels,
}

display_as_word!(
    Resize,
    ExifOrientation,
    PresentationTags,
    Transparency,
    BitDepth
);

fn image_size(text: &str) -> Result<ImageSize, String> {
    let is_allowed = |size: &ImageSize| {
        size.sides()
            .iter()
            .all(|side| (MIN_SIDE..=MAX_SIDE).contains(side))
    };
    let size = text.parse().ok().filter(is_allowed);
    size.ok_or_else(|| {
        format!("must be a whole number from {MIN_SIDE} to {MAX_SIDE}, or two such as 64x768")
    })
}

/// One finite number for each of the red, green and blue channels. Further bands repeat them in turn.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Channels(pub [f32; 3]);

impl Channels {
    fn positive(text: &str) -> Result<Self, &'static str> {
        let channels: Self = text.parse()?;
        let is_positive = channels.0.iter().all(|value| *value > 0.0);
        is_positive.then_some(channels).ok_or("must be above 0")
    }
}

impl FromStr for Channels {
    type Err = &'static str;

    /// Parses one number or three, which may be written as a list or tuple of Python.
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let parts = text
            .trim()
            .trim_matches(['[', ']', '(', ')'])
            .split([',', ' ']);
        let number = |part: &str| part.parse().ok().filter(|value: &f32| value.is_finite());
        let numbers: Option<Vec<f32>> = parts.filter(|part| !part.is_empty()).map(number).collect();
        match numbers.as_deref() {
            Some(&[all]) => Ok(Self([all; 3])),
            Some(&[red, green, blue]) => Ok(Self([red, green, blue])),
            _ => Err("must be one number or three, such as 0.5,0.5,0.5"),
        }
    }
}

impl fmt::Display for Channels {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [red, green, blue] = self.0;
        write!(f, "{red},{green},{blue}")
    }
}

/// How an image is resized to the input size.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, ValueEnum)]
pub enum Resize {
    /// Scale each side separately, as torchvision's Resize((H, W))
    #[default]
    Squash,
    /// Scale and keep the middle, as torchvision's Resize and CenterCrop
    Crop,
    /// Scale to fit, and pad with ImageNet's mean colour, as Pillow's ImageOps.pad
    Letterbox,
}

/// How the EXIF orientation tag of an image is handled.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum ExifOrientation {
    /// Use the pixels as stored, as torchvision's ImageFolder does
    Ignore,
    /// Rotate and flip images upright, as Pillow's ImageOps.exif_transpose does
    Apply,
}

/// How the tags are handled by which a TIFF or DICOM file asks to be inverted or turned.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum PresentationTags {
    /// Use measurements as stored, as tifffile and pydicom do
    Ignore,
    /// Follow TIFF's orientation and WhiteIsZero, and DICOM's PresentationLUTShape
    Apply,
}

/// How an alpha channel or a transparent colour is handled.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Transparency {
    /// White, or black if the image would vanish on white
    Auto,
    /// White for every image
    White,
    /// Black for every image
    Black,
    /// Drop the alpha channel, as torchvision's ImageFolder does
    Ignore,
}

/// The number of significant bits in a 16-bit sample. Higher values saturate.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum BitDepth {
    /// The lowest depth that holds the training images, or each image if the run has had no 16-bit ones
    Auto,
    /// White is 255
    #[value(name = "8")]
    Eight,
    /// White is 1023
    #[value(name = "10")]
    Ten,
    /// White is 4095
    #[value(name = "12")]
    Twelve,
    /// White is 16383
    #[value(name = "14")]
    Fourteen,
    /// White is 65535
    #[value(name = "16")]
    Sixteen,
}

/// An entry in the metadata of a weights file whose value this version cannot follow.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnknownValue {
    pub key: &'static str,
    pub value: String,
}

impl Preprocessing {
    /// The settings of torchvision's `ImageFolder` with `Resize((224, 224))`. Weights whose metadata lacks a setting
    /// were trained with its value here.
    pub const TORCHVISION: Self = Self {
        image_size: ImageSize::square(224),
        resize: Resize::Squash,
        bands: Bands::Rgb,
        band_names: BandNames::None,
        presentation: PresentationTags::Ignore,
        intensity_range: IntensityRange::None,
        declarations: Declarations::Ignore,
        exif_orientation: ExifOrientation::Ignore,
        transparency: Transparency::Ignore,
        bit_depth: BitDepth::Sixteen,
        jpeg_draft: 0,
        mean: Channels([0.485, 0.456, 0.406]),
        std: Channels([0.229, 0.224, 0.225]),
    };

    /// Returns the same preprocessing for another input size.
    #[must_use]
    pub const fn at(self, image_size: ImageSize) -> Self {
        Self { image_size, ..self }
    }

    /// Returns the number of the model's input channels. A single band is repeated, like any grey image.
    pub fn channels(&self) -> usize {
        self.bands.count().filter(|count| *count > 1).unwrap_or(3)
    }

    pub fn input_shape(&self) -> InputShape {
        InputShape {
            channels: self.channels(),
            size: self.image_size,
        }
    }

    /// Returns the number of layers in which a decoded image is stored. A layer is three bands, laid out as an RGB
    /// image, so resizing and augmentation need no other kernels. The last band fills the last layer.
    pub fn layers(&self) -> usize {
        self.channels().div_ceil(3)
    }

    /// Returns the bytes of a decoded image of `size`.
    pub fn bytes_at(&self, size: ImageSize) -> usize {
        3 * self.layers() * size.area()
    }

    /// Whether files are read as bands of measurements, rather than as photographs.
    pub fn reads_measurements(&self) -> bool {
        self.bands.count().is_some() || self.intensity_range.is_set()
    }

    pub fn applies_presentation(&self) -> bool {
        self.presentation == PresentationTags::Apply
    }

    /// Returns the mean and the standard deviation of each channel.
    pub fn mean_and_std(&self) -> [Vec<f32>; 2] {
        [self.mean, self.std]
            .map(|Channels(rgb)| rgb.into_iter().cycle().take(self.channels()).collect())
    }

    /// Returns the `scale` and `shift` of each channel, with which `x * scale + shift = (x / 255 - mean) / std`.
    pub fn scale_and_shift(&self) -> [Vec<f32>; 2] {
        let [mean, std] = self.mean_and_std();
        [
            std.iter().map(|std| 1.0 / (255.0 * std)).collect(),
            mean.iter()
                .zip(&std)
                .map(|(mean, std)| -mean / std)
                .collect(),
        ]
    }

    /// Returns the entries that describe the preprocessing in the metadata of a weights file or an export.
    pub fn to_metadata(self) -> impl Iterator<Item = (String, String)> {
        let settings = [
            ("image_size", self.image_size.to_string()),
            ("resize", name(&self.resize)),
            ("exif_orientation", name(&self.exif_orientation)),
            ("transparency", name(&self.transparency)),
            ("bit_depth", name(&self.bit_depth)),
            ("mean", format!("{:?}", self.mean.0)),
            ("std", format!("{:?}", self.std.0)),
            ("interpolation", INTERPOLATION.to_owned()),
        ];
        let draft = (self.jpeg_draft > 0).then(|| ("jpeg_draft", self.jpeg_draft.to_string()));
        let bands = self
            .bands
            .count()
            .map(|_| ("bands", self.bands.to_string()));
        let range = self
            .intensity_range
            .is_set()
            .then(|| ("intensity_range", self.intensity_range.to_string()));
        let declarations = self
            .declarations
            .has_masks()
            .then(|| ("declarations", self.declarations.to_string()));
        let names = self
            .band_names
            .count()
            .map(|_| ("band_names", self.band_names.to_string()));
        let presentation = self
            .applies_presentation()
            .then(|| ("presentation", name(&self.presentation)));
        let optional = [draft, bands, names, range, declarations, presentation];
        let entries = settings.into_iter().chain(optional.into_iter().flatten());
        entries.map(|(key, value)| (key.to_owned(), value))
    }

    /// Reads what [`Self::to_metadata`] wrote. `entry` returns the value of a key.
    pub fn from_metadata<'a>(
        entry: impl Fn(&str) -> Option<&'a String>,
    ) -> Result<Self, UnknownValue> {
        let is_known = |text: &str| (text == INTERPOLATION).then_some(()).ok_or(());
        parse(&entry, "interpolation", is_known, ())?;
        let absent = Self::TORCHVISION;
        Ok(Self {
            image_size: parse(&entry, "image_size", ImageSize::from_str, absent.image_size)?,
            bands: parse(&entry, "bands", Bands::from_str, absent.bands)?,
            band_names: parse(&entry, "band_names", BandNames::from_str, absent.band_names)?,
            presentation: parse(&entry, "presentation", choice, absent.presentation)?,
            intensity_range: parse(
                &entry,
                "intensity_range",
                IntensityRange::from_str,
                absent.intensity_range,
            )?,
            declarations: parse(
                &entry,
                "declarations",
                Declarations::from_str,
                absent.declarations,
            )?,
            resize: parse(&entry, "resize", choice, absent.resize)?,
            exif_orientation: parse(&entry, "exif_orientation", choice, absent.exif_orientation)?,
            transparency: parse(&entry, "transparency", choice, absent.transparency)?,
            bit_depth: parse(&entry, "bit_depth", choice, absent.bit_depth)?,
            jpeg_draft: parse(&entry, "jpeg_draft", u32::from_str, absent.jpeg_draft)?,
            mean: parse(&entry, "mean", Channels::from_str, absent.mean)?,
            std: parse(&entry, "std", Channels::positive, absent.std)?,
        })
    }
}

impl Default for Preprocessing {
    fn default() -> Self {
        Self::TORCHVISION
    }
}

fn name(choice: &impl ValueEnum) -> String {
    let value = choice.to_possible_value();
    value.map_or_else(String::new, |value| value.get_name().to_owned())
}

fn choice<T: ValueEnum>(name: &str) -> Result<T, String> {
    T::from_str(name, false)
}

fn parse<'a, T, E>(
    entry: &impl Fn(&str) -> Option<&'a String>,
    key: &'static str,
    parser: fn(&str) -> Result<T, E>,
    absent: T,
) -> Result<T, UnknownValue> {
    let Some(value) = entry(key) else {
        return Ok(absent);
    };
    parser(value).map_err(|_| UnknownValue {
        key,
        value: value.clone(),
    })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn metadata_reads_back_and_a_deviation_of_zero_is_refused() {
        let preprocessing = Preprocessing {
            image_size: ImageSize::new(64, 768),
            bands: "4,3,2".parse().unwrap(),
            band_names: "red,green,blue".parse().unwrap(),
            presentation: PresentationTags::Apply,
            intensity_range: "-160:240".parse().unwrap(),
            declarations: "12-bit".parse().unwrap(),
            resize: Resize::Crop,
            exif_orientation: ExifOrientation::Apply,
            transparency: Transparency::Black,
            bit_depth: BitDepth::Twelve,
            jpeg_draft: 256,
            mean: IMAGENET_MEAN.parse().unwrap(),
            std: "0.5".parse().unwrap(),
        };
        let read = |entries: &BTreeMap<String, String>| {
            Preprocessing::from_metadata(|key| entries.get(key))
        };
        let mut entries: BTreeMap<_, _> = preprocessing.to_metadata().collect();
        assert_eq!(entries["mean"], "[0.485, 0.456, 0.406]");
        assert_eq!(read(&entries), Ok(preprocessing));
        assert_eq!(read(&BTreeMap::new()), Ok(Preprocessing::TORCHVISION));
        entries.insert("std".to_owned(), "[0.5, 0, 0.5]".to_owned());
        assert_eq!(read(&entries).unwrap_err().key, "std");
    }
}
