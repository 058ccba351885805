//! Tests of transparency, bit depth and orientation, against pixels that are computed here.

use std::io::{Cursor, Write};

use data_encoding::HEXLOWER;
use flate2::write::ZlibEncoder;
use image::{DynamicImage, ImageBuffer, ImageFormat, Luma, Rgb, Rgba, RgbaImage};
use worker_data::Transform;
use worker_data::decode::decode_bytes;

/// Decodes a file with the settings of a new run, changed by `settings`.
fn decoded(file: &[u8], size: u32, settings: &[(&str, &str)]) -> Vec<u8> {
    let owned = |&(key, value): &(&str, &str)| (key.to_owned(), value.to_owned());
    let preprocessing: settings::preprocessing::Preprocessing =
        settings::read(settings.iter().map(owned)).unwrap();
    decode_bytes(file, Transform::plain(preprocessing.at(size.into()))).unwrap()
}

/// Returns the red channel of a file of 2×2 pixels.
fn reds(file: &[u8], settings: &[(&str, &str)]) -> Vec<u8> {
    decoded(file, 2, settings).into_iter().step_by(3).collect()
}

fn encoded(image: impl Into<DynamicImage>, format: ImageFormat) -> Vec<u8> {
    let mut file = Cursor::new(Vec::new());
    image.into().write_to(&mut file, format).unwrap();
    file.into_inner()
}

/// Returns a grey RGBA image of 2×2 pixels, each given as its level and its alpha.
fn rgba<T: Copy>(pixels: [(T, T); 4]) -> Vec<T> {
    let pixel = |(level, alpha)| [level, level, level, alpha];
    pixels.map(pixel).concat()
}

fn transparent(pixels: [(u8, u8); 4], format: ImageFormat) -> Vec<u8> {
    encoded(RgbaImage::from_raw(2, 2, rgba(pixels)).unwrap(), format)
}

fn fixture(name: &str) -> Vec<u8> {
    crate::fixture("formats", name)
}

#[test]
fn strokes_of_any_colour_stay_visible() {
    use ImageFormat::{Bmp, Png, Tiff, WebP};
    for format in [Png, WebP, Tiff, Bmp] {
        let black = transparent([(0, 255), (0, 51), (0, 0), (90, 0)], format);
        let white = transparent([(255, 255), (255, 51), (255, 0), (90, 0)], format);
        for (file, background, expected) in [
            (&black, "auto", [0, 204, 255, 255]),
            (&white, "auto", [255, 51, 0, 0]),
            (&white, "white", [255; 4]),
            (&black, "black", [0; 4]),
            (&black, "ignore", [0, 0, 0, 90]),
        ] {
            let found = reds(file, &[("transparency", background)]);
            assert_eq!(found, expected, "{format:?} on {background}");
        }
    }
}

#[test]
fn hidden_colours_do_not_bleed_into_a_resized_image() {
    let file = transparent([(55, 255), (7, 0), (99, 0), (200, 0)], ImageFormat::Png);
    assert_eq!(decoded(&file, 1, &[]), [205; 3]);
}

#[test]
fn only_a_bmp_that_is_transparent_everywhere_counts_as_opaque() {
    let reds_in = |format| reds(&transparent([(9, 0); 4], format), &[]);
    assert_eq!(reds_in(ImageFormat::Bmp), [9; 4]);
    assert_eq!(reds_in(ImageFormat::Png), [255; 4]);
}

#[test]
fn the_background_shows_in_exactly_the_files_that_have_transparency() {
    // These are the fixtures in which Pillow finds a pixel that is not opaque.
    let transparent = "alpha.webp beside_transparent.gif grey_alpha.png grey_alpha_16.png grey_transparent.png \
        lossy_alpha.webp multiplied_alpha.tif palette_transparent.png rgba.png rgba.tif rgba_16.png transparent.gif";
    let names: Vec<String> = serde_json::from_slice(&fixture("index.json")).unwrap();
    for name in names {
        let on = |background| decoded(&fixture(&name), 16, &[("transparency", background)]);
        let is_transparent = transparent.split(' ').any(|one| one == name);
        assert_eq!(on("white") != on("black"), is_transparent, "{name}");
        assert!(is_transparent || on("auto") == on("ignore"), "{name}");
    }
}

fn pgm(white: u16, samples: [u16; 4]) -> Vec<u8> {
    let header = format!("P5 2 2 {white}\n");
    [header.into_bytes(), samples.map(u16::to_be_bytes).concat()].concat()
}

/// Returns a file of each format, in grey and in colour, with these 16-bit samples.
fn deep(samples: [u16; 4]) -> Vec<Vec<u8>> {
    let grey = ImageBuffer::<Luma<u16>, _>::from_raw(2, 2, samples.to_vec()).unwrap();
    let colour = ImageBuffer::from_fn(2, 2, |x, y| Rgb([grey[(x, y)][0], 0, 0]));
    let mut files = vec![pgm(u16::MAX, samples)];
    for format in [ImageFormat::Png, ImageFormat::Tiff] {
        files.push(encoded(grey.clone(), format));
        files.push(encoded(colour.clone(), format));
    }
    files
}

#[test]
fn values_of_any_depth_in_16_bits_have_their_full_brightness() {
    let levels = [0_u8, 17, 100, 255];
    for bits in [8, 10, 12, 14, 16] {
        for file in deep(levels.map(|level| u16::from(level) << (bits - 8))) {
            assert_eq!(reds(&file, &[]), levels, "{bits} bits");
        }
    }
}

#[test]
fn a_fixed_depth_keeps_dark_images_dark_and_saturates() {
    for (samples, depth, expected) in [
        ([0, 16, 160, 800], "12", [0, 1, 10, 50]),
        ([0, 16, 4095, 9000], "12", [0, 1, 255, 255]),
        ([0, 16, 256, 4095], "16", [0, 0, 1, 15]),
    ] {
        for file in deep(samples) {
            assert_eq!(reds(&file, &[("bit-depth", depth)]), expected);
        }
    }
}

#[test]
fn a_pgm_that_declares_its_range_keeps_it() {
    for depth in ["auto", "12", "16"] {
        let found = reds(&pgm(4095, [0, 16, 160, 800]), &[("bit-depth", depth)]);
        assert_eq!(found, [0, 1, 10, 50], "{depth}");
    }
}

#[test]
fn twelve_bits_in_a_signed_tiff_have_their_full_brightness() {
    let mut file = Cursor::new(Vec::new());
    let mut encoder = tiff::encoder::TiffEncoder::new(&mut file).unwrap();
    let samples = [-5, 160, 1600, 4095];
    encoder
        .write_image::<tiff::encoder::colortype::GrayI16>(2, 2, &samples)
        .unwrap();
    assert_eq!(reds(file.get_ref(), &[]), [0, 10, 100, 255]);
}

#[test]
fn the_alpha_of_twelve_bit_colours_has_either_range() {
    for format in [ImageFormat::Png, ImageFormat::Tiff] {
        for opaque in [4095, u16::MAX] {
            let samples = rgba([(160, opaque), (3200, opaque), (0, opaque / 5), (60_000, 0)]);
            let image = ImageBuffer::<Rgba<u16>, _>::from_raw(2, 2, samples).unwrap();
            assert_eq!(reds(&encoded(image, format), &[]), [10, 200, 204, 255]);
        }
    }
}

#[test]
fn all_orientations_apply_when_exif_follows_the_pixels_of_a_png() {
    let image = ImageBuffer::<Luma<u8>, _>::from_raw(2, 2, vec![1, 2, 3, 4]).unwrap();
    let png = encoded(image, ImageFormat::Png);
    let (start, end) = png.split_at(png.len() - 12);
    #[rustfmt::skip]
    let upright = [
        [1, 2, 3, 4], [2, 1, 4, 3], [4, 3, 2, 1], [3, 4, 1, 2], [1, 3, 2, 4], [3, 1, 4, 2], [4, 2, 3, 1], [2, 4, 1, 3],
    ];
    for (expected, orientation) in upright.into_iter().zip(1..) {
        let chunk = b"\0\0\0\x1aeXIfMM\0*\0\0\0\x08\0\x01\x01\x12\0\x03\0\0\0\x01\0";
        let file = [start, &chunk[..], &[orientation], &[0; 10], end].concat();
        assert_eq!(reds(&file, &[]), expected);
        assert_eq!(reds(&file, &[("exif-orientation", "ignore")]), upright[0]);
    }
}

#[test]
fn an_orientation_applies_in_each_form_that_pillow_reads() {
    let image = ImageBuffer::<Luma<u8>, _>::from_raw(2, 2, vec![1, 2, 3, 4]).unwrap();
    let png = encoded(image, ImageFormat::Png);
    let (start, end) = png.split_at(png.len() - 12);
    let short = b"MM\0*\0\0\0\x08\0\x01\x01\x12\0\x03\0\0\0\x01\0\x06\0\0\0\0\0\0";
    let long = b"MM\0*\0\0\0\x08\0\x01\x01\x12\0\x04\0\0\0\x01\0\0\0\x06\0\0\0\0";
    let little = b"II*\0\x08\0\0\0\x01\0\x12\x01\x04\0\x01\0\0\0\x06\0\0\0\0\0\0\0";
    let prefixed = |times| [&b"Exif\0\0".repeat(times), &short[..]].concat();
    let digits = HEXLOWER.encode(&prefixed(1));
    let profile = format!("\nexif\n      32\n{}\n{}\n", &digits[..40], &digits[40..]);
    let keyword = "Raw profile type exif\0";
    let header = format!("{keyword}\0").into_bytes();
    let mut compressed = ZlibEncoder::new(header, flate2::Compression::fast());
    compressed.write_all(profile.as_bytes()).unwrap();
    for (kind, data) in [
        (b"eXIf", long.to_vec()),
        (b"eXIf", little.to_vec()),
        (b"eXIf", prefixed(2)),
        (b"tEXt", format!("{keyword}{profile}").into_bytes()),
        (b"zTXt", compressed.finish().unwrap()),
    ] {
        let with = |data: &[u8]| {
            let length = u32::try_from(data.len()).unwrap().to_be_bytes();
            reds(&[start, &length, kind, data, &[0; 4], end].concat(), &[])
        };
        assert_eq!(with(&data), [3, 1, 4, 2], "{data:?}");
        assert_eq!(with(&data[..data.len() / 2]), [1, 2, 3, 4], "{data:?}");
    }
}

/// Returns a TIFF file of 2×3 pixels of 16 bits, in which `tag` has `value`.
fn tagged(samples: [u16; 6], tag: tiff::tags::Tag, value: u16) -> Vec<u8> {
    let mut file = Cursor::new(Vec::new());
    let mut encoder = tiff::encoder::TiffEncoder::new(&mut file).unwrap();
    let mut page = encoder
        .new_image::<tiff::encoder::colortype::Gray16>(3, 2)
        .unwrap();
    page.encoder().write_tag(tag, value).unwrap();
    page.write_data(&samples).unwrap();
    file.into_inner()
}

#[test]
fn measurements_are_turned_and_inverted_as_photographs_are() {
    use tiff::tags::Tag;
    let samples = [0, 50, 100, 150, 200, 255].map(|level| 257 * level);
    let measurements = [("intensity-range", "0:65535")];
    let upright = decoded(&tagged(samples, Tag::Orientation, 1), 6, &[]);
    for orientation in 2..=8 {
        let file = tagged(samples, Tag::Orientation, orientation);
        assert_eq!(decoded(&file, 6, &measurements), decoded(&file, 6, &[]));
        let as_stored = [measurements[0], ("presentation", "ignore")];
        assert_eq!(decoded(&file, 6, &as_stored), upright);
    }
    let inverted = tagged(
        samples.map(|value| !value),
        Tag::PhotometricInterpretation,
        0,
    );
    assert_eq!(decoded(&inverted, 6, &[]), upright);
    assert_eq!(decoded(&inverted, 6, &measurements), upright);
    assert_ne!(
        decoded(&inverted, 6, &[("presentation", "ignore")]),
        upright
    );
}

#[test]
fn the_named_colours_of_a_photograph_are_matched() {
    let mut file = Cursor::new(Vec::new());
    let mut encoder = tiff::encoder::TiffEncoder::new(&mut file).unwrap();
    let mut page = encoder
        .new_image::<tiff::encoder::colortype::RGB8>(1, 1)
        .unwrap();
    let names = r#"<Channel Name="B"/><Channel Name="R"/><Channel Name="G"/>"#;
    page.encoder()
        .write_tag(tiff::tags::Tag::ImageDescription, names)
        .unwrap();
    page.write_data(&[3, 1, 2]).unwrap();
    assert_eq!(
        decoded(file.get_ref(), 1, &[("band-names", "R,G,B")]),
        [1, 2, 3]
    );
    assert_eq!(decoded(file.get_ref(), 1, &[]), [3, 1, 2]);
}
