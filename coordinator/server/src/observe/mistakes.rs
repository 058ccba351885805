//! Encodes the images of the worst misclassifications as JPEGs for the run's report.

use jpeg_encoder::{ColorType, Encoder};
use rundir::MistakeImage;

use crate::observe::{Prediction, Predictions};

/// The JPEG quality. An image of 224 × 224 pixels takes about 10 kB.
const QUALITY: u8 = 82;

pub fn image(
    sample: u32,
    probability: f32,
    pixels: &[u8],
    size: u16,
) -> anyhow::Result<MistakeImage> {
    let mut jpeg = Vec::new();
    Encoder::new(&mut jpeg, QUALITY).encode(pixels, size, size, ColorType::Rgb)?;
    Ok(MistakeImage::new(sample, probability, &jpeg))
}

/// Like [`image`], for the `pixels` under a heat map and the `plain` ones. A coarse map is not drawn, so they may be equal.
pub fn with_heat_map(
    sample: u32,
    probability: f32,
    [pixels, plain]: [&[u8]; 2],
    size: u16,
) -> anyhow::Result<MistakeImage> {
    let mut encoded = image(sample, probability, pixels, size)?;
    if !plain.is_empty() && plain != pixels {
        encoded.plain = Some(image(sample, probability, plain, size)?.jpeg);
    }
    Ok(encoded)
}

/// Returns the contents of the file [`MISTAKES`](rundir::MISTAKES): a JSON list of the images.
pub fn encode(mistakes: &Predictions) -> anyhow::Result<Vec<u8>> {
    let size = u16::try_from(mistakes.image_size)?;
    let to_image = |prediction: &Prediction| {
        with_heat_map(
            prediction.sample,
            prediction.probability,
            [&prediction.pixels, &prediction.plain],
            size,
        )
    };
    let images = mistakes.predictions.iter().map(to_image);
    let images: Vec<MistakeImage> = images.collect::<anyhow::Result<_>>()?;
    Ok(serde_json::to_vec(&images)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_mistake_becomes_a_jpeg() {
        let with_pixels = |pixels: usize| Predictions {
            image_size: 16,
            inputs: Vec::new(),
            predictions: vec![Prediction {
                sample: 7,
                probability: 0.75,
                pixels: [9, 99, 199].repeat(pixels),
                plain: [99, 199, 255].repeat(pixels),
                ..Prediction::default()
            }],
        };
        let file = encode(&with_pixels(256)).unwrap();
        let images: Vec<MistakeImage> = serde_json::from_slice(&file).unwrap();
        assert_eq!((images[0].image, images[0].probability), (7, 0.75));
        assert!(images[0].jpeg.starts_with("/9j/"), "{images:?}");
        assert!(
            images[0]
                .plain
                .as_ref()
                .is_some_and(|plain| *plain != images[0].jpeg)
        );
        assert!(encode(&with_pixels(255)).is_err());
    }
}
