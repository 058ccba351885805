//! Compares images of every format with Pillow's `convert("RGB")`, as recorded by
//! `fixtures/record_formats.py`.

use std::sync::LazyLock;

use proptest::prelude::*;
use worker_data::decode::{DecodeError, decode_bytes, decode_file};
use worker_data::{ImageFile, Transform};

use crate::{FIXTURES, fixture};

static NAMES: LazyLock<Vec<String>> =
    LazyLock::new(|| serde_json::from_slice(&fixture("formats", "index.json")).unwrap());

const SIDE: u32 = 16;
const SQUARE: Transform = Transform::squash(SIDE);
/// The tolerated mean absolute difference in grey levels, for lossy formats and for 5-bit channels expanded
/// to 8 bits. All other formats must match exactly.
const LOSSY: f64 = 1.0;

#[test]
fn images_of_every_format_have_the_pixels_of_pillow() {
    assert!(NAMES.len() > 80);
    let mut wrong = Vec::new();
    for name in NAMES.iter() {
        let expected = fixture("formats", &format!("{name}.rgb"));
        let file = ImageFile::Plain(format!("{FIXTURES}/formats/{name}"));
        match decode_file(&file, SQUARE) {
            Err(error) => wrong.push(format!("{name} {error}")),
            Ok(ours) => {
                let off = ours.iter().zip(&expected);
                let sum: f64 = off.map(|(a, b)| f64::from(a.abs_diff(*b))).sum();
                let mean = sum / expected.len() as f64;
                let lossy = ["lossy", "jpeg.tif", "bits_5"]
                    .iter()
                    .any(|part| name.contains(part));
                if mean > if lossy { LOSSY } else { 0.0 } {
                    wrong.push(format!("{name} is {mean:.2} off on average"));
                }
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn a_tiff_of_unknown_samples_is_refused_by_what_it_is() {
    let mut tiff = fixture("formats", "white_4_bits.tif");
    // The entry of BitsPerSample: tag, type, count, value.
    let entry = [2, 1, 3, 0, 1, 0, 0, 0, 4, 0];
    let place = tiff.windows(entry.len()).position(|bytes| bytes == entry);
    tiff[place.unwrap() + 8] = 3;
    let refused = decode_bytes(&tiff, SQUARE).unwrap_err().to_string();
    assert!(
        refused.ends_with("a TIFF of grey levels with BitsPerSample 3 and SamplesPerPixel 1"),
        "{refused}"
    );
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 500, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn damaged_images_never_panic(
        which in any::<prop::sample::Index>(),
        damage in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..6),
        keep in 0.5..1.5f64,
    ) {
        let name = &NAMES[which.index(NAMES.len())];
        let mut image = fixture("formats", name);
        for (place, byte) in damage {
            // Damage the header, which determines most of the decoder's behaviour.
            let place = place.index(image.len().min(200));
            image[place] = byte;
        }
        image.truncate((image.len() as f64 * keep) as usize);
        if let Ok(image) = decode_bytes(&image, SQUARE) {
            prop_assert_eq!(image.len(), (3 * SIDE * SIDE) as usize);
        }
    }
}

#[test]
fn an_image_that_is_cut_off_or_claims_too_much_is_refused() {
    let png = fixture("formats", "rgb.png");
    let cut = decode_bytes(&png[..png.len() / 2], SQUARE);
    assert!(matches!(cut, Err(DecodeError::Corrupt(_))), "{cut:?}");
    let mut huge = fixture("formats", "rgb.ppm");
    huge.splice(3..8, *b"99999 99999");
    let huge = decode_bytes(&huge, SQUARE);
    assert!(
        matches!(huge, Err(DecodeError::TooManyPixels { .. })),
        "{huge:?}"
    );
    let row = decode_bytes(b"P4\n1000000 1\n", SQUARE).unwrap_err();
    assert!(row.to_string().starts_with("is 1000000x1 pixels"), "{row}");
    let text = decode_bytes(b"<svg></svg>", SQUARE);
    assert!(
        matches!(text, Err(DecodeError::UnknownFormat(what)) if what.contains("SVG")),
        "{text:?}"
    );
}
