//! Decodes the pixel data of a DICOM frame to one word per sample, with the samples of each pixel side by side.

use hayro_jpeg2000::{DecodeSettings, DecoderContext};
use jpeg_decoder::ColorTransform;

use super::jpeg::Markers;
use super::lossless;
use crate::image::Error;

/// The start of the UIDs of the transfer syntaxes.
const SYNTAX: &str = "1.2.840.10008.1.2.";

/// The layout of a frame, as its attributes state it.
pub(super) struct Frame {
    /// The rows, the columns, and the samples per pixel.
    pub(super) shape: [usize; 3],
    pub(super) bits_allocated: u32,
    pub(super) is_planar: bool,
    pub(super) photometric: String,
}

fn mismatch() -> Error {
    Error::corrupt("its compressed pixels do not match its DICOM attributes")
}

impl Frame {
    fn values(&self) -> usize {
        self.shape.iter().product()
    }

    fn interleave(&self, planes: &[u32]) -> Vec<u32> {
        let [rows, columns, samples] = self.shape;
        (0..self.values())
            .map(|at| planes[at % samples * rows * columns + at / samples])
            .collect()
    }

    pub(super) fn native(&self, bytes: &[u8], is_big_endian: bool) -> Result<Vec<u32>, Error> {
        if self.photometric == "YBR_FULL_422" {
            return Err(Error::Unsupported(
                "a DICOM file with uncompressed YBR_FULL_422, which is not read: convert it to PNG"
                    .to_owned(),
            ));
        }
        let width = self.bits_allocated as usize / 8;
        let append = |word: u32, byte: &u8| word << 8 | u32::from(*byte);
        let word = |bytes: &[u8]| match is_big_endian {
            true => bytes.iter().fold(0, append),
            false => bytes.iter().rev().fold(0, append),
        };
        let bytes = bytes
            .get(..width * self.values())
            .ok_or_else(Error::truncated)?;
        let words = Vec::from_iter(bytes.chunks_exact(width).map(word));
        Ok(if self.is_planar {
            self.interleave(&words)
        } else {
            words
        })
    }

    /// Returns the words, and whether the decoder has converted the colours to RGB.
    pub(super) fn decompress(
        &self,
        bytes: &[u8],
        transfer_syntax: &str,
    ) -> Result<(Vec<u32>, bool), Error> {
        let has_transform = matches!(self.photometric.as_str(), "YBR_ICT" | "YBR_RCT");
        let refuse = |name: &str| {
            let advice = "decompress it, as with pydicom's `decompress` or `gdcmconv --raw`";
            Err(Error::Unsupported(format!(
                "a DICOM file in {name}, which is not read: {advice}"
            )))
        };
        let (words, is_rgb) = match transfer_syntax.strip_prefix(SYNTAX).unwrap_or_default() {
            "5" => (self.run_length(bytes).ok_or_else(mismatch)?, false),
            "4.51" if self.bits_allocated > 8 => return refuse("12-bit JPEG"),
            "4.50" | "4.51" | "4.57" | "4.70" => self.jpeg(bytes)?,
            "4.80" | "4.81" if self.shape[2] > 1 => return refuse("JPEG-LS with colours"),
            "4.80" | "4.81" => (self.jpeg_ls(bytes)?, false),
            "4.90" | "4.91" => (self.jpeg_2000(bytes)?, has_transform),
            "4.201" | "4.202" | "4.203" => return refuse("High-Throughput JPEG 2000"),
            "4.110" | "4.111" | "4.112" => return refuse("JPEG XL"),
            _ => {
                // A damaged length would make the value run on into other attributes, such as the patient's name.
                let mut uid =
                    transfer_syntax.split(|letter: char| letter != '.' && !letter.is_ascii_digit());
                return refuse(&format!(
                    "the transfer syntax {:.64}",
                    uid.next().unwrap_or_default()
                ));
            }
        };
        (words.len() == self.values())
            .then_some((words, is_rgb))
            .ok_or_else(mismatch)
    }

    /// Decodes DICOM PS3.5, annex G: each byte of each sample is a segment in PackBits, the most significant first.
    fn run_length(&self, bytes: &[u8]) -> Option<Vec<u32>> {
        let [rows, columns, samples] = self.shape;
        let (width, pixels) = (self.bits_allocated as usize / 8, rows * columns);
        let header = Vec::from_iter(
            bytes
                .get(..64)?
                .as_chunks()
                .0
                .iter()
                .map(|word| u32::from_le_bytes(*word) as usize),
        );
        (header[0] == samples * width).then_some(())?;
        let mut planes = vec![0; self.values()];
        for (segment, start) in header[1..=header[0]].iter().enumerate() {
            let (mut packed, mut unpacked) = (bytes.get(*start..)?, Vec::with_capacity(pixels));
            while unpacked.len() < pixels {
                let (control, rest) = packed.split_first()?;
                packed = rest;
                match usize::from(*control) {
                    128 => {}
                    literals @ ..128 => unpacked.extend_from_slice(packed.split_off(..=literals)?),
                    control => unpacked.extend(std::iter::repeat_n(
                        *packed.split_off_first()?,
                        257 - control,
                    )),
                }
            }
            for (word, byte) in planes[segment / width * pixels..][..pixels]
                .iter_mut()
                .zip(unpacked)
            {
                *word = *word << 8 | u32::from(byte);
            }
        }
        Some(self.interleave(&planes))
    }

    fn jpeg(&self, bytes: &[u8]) -> Result<(Vec<u32>, bool), Error> {
        let markers = Markers::of(bytes);
        if markers.is_lossless {
            let words = lossless::decode(bytes, self.shape).ok_or_else(|| {
                Error::corrupt(
                    "its lossless JPEG is truncated, damaged or unlike its DICOM attributes",
                )
            })?;
            return Ok((words, markers.names_rgb));
        }
        let mut decoder = jpeg_decoder::Decoder::new(bytes);
        decoder.read_info().map_err(Error::corrupt)?;
        decoder
            .info()
            .filter(|info| [info.height, info.width].map(usize::from) == self.shape[..2])
            .ok_or_else(mismatch)?;
        if self.shape[2] == 3 {
            // Files disagree with their streams, and then the stream is right.
            let is_ycbcr = markers.is_ycbcr();
            decoder.set_color_transform(
                match is_ycbcr.unwrap_or(self.photometric.starts_with("YBR")) {
                    true => ColorTransform::YCbCr,
                    false => ColorTransform::RGB,
                },
            );
        }
        let decoded = decoder.decode().map_err(Error::corrupt)?;
        Ok((decoded.into_iter().map(u32::from).collect(), true))
    }

    fn jpeg_ls(&self, bytes: &[u8]) -> Result<Vec<u32>, Error> {
        let (words, ..) = jpegls::decode(bytes, self.shape[1] as u32, self.shape[0] as u32)
            .map_err(Error::corrupt)?;
        Ok(words.into_iter().map(u32::from).collect())
    }

    fn jpeg_2000(&self, bytes: &[u8]) -> Result<Vec<u32>, Error> {
        /// The markers SOC and SIZ. The number of components lies 40 bytes on, followed by the first one's `Ssiz`, whose
        /// highest bit is the sign.
        const CODESTREAM: [u8; 4] = [0xFF, 0x4F, 0xFF, 0x51];
        let start = bytes
            .windows(4)
            .position(|window| window == CODESTREAM)
            .ok_or_else(mismatch)?;
        let is_signed = bytes.get(start + 42).is_some_and(|depth| depth & 0x80 != 0);
        if bytes.get(start + 40..start + 42) != Some(&[0, self.shape[2] as u8]) {
            return Err(mismatch());
        }
        // Otherwise, the decoder makes what it can of a truncated codestream.
        let settings = DecodeSettings {
            strict: true,
            ..DecodeSettings::default()
        };
        let image =
            hayro_jpeg2000::Image::new(&bytes[start..], &settings).map_err(Error::corrupt)?;
        if [image.height(), image.width()].map(|side| side as usize) != self.shape[..2] {
            return Err(mismatch());
        }
        let mut context = DecoderContext::default();
        let decoded = image.decode(&mut context).map_err(Error::corrupt)?;
        let mut planes = Vec::new();
        for component in decoded.components() {
            let levels = 1_i64 << component.bit_depth();
            // The decoder shifts signed samples to the unsigned range.
            let shift = if is_signed { levels / 2 } else { 0 };
            let word = |sample: &f32| ((sample.round() as i64).clamp(0, levels - 1) - shift) as u32;
            planes.extend(component.samples().iter().map(word));
        }
        (planes.len() == self.values())
            .then(|| self.interleave(&planes))
            .ok_or_else(mismatch)
    }
}
