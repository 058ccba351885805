//! Tests with corrupt and malicious JPEGs, based on the files in `fixtures/decode/`, which Pillow wrote.
//! `src/decode/jpeg/tests.rs` and `resize.rs` compare the pixels of valid images with Pillow's.

use proptest::prelude::*;
use worker_data::decode::{DecodeError, decode_bytes, decode_file};
use worker_data::{ImageFile, Transform};

use crate::{FIXTURES, fixture};

#[test]
fn broken_files_are_refused_where_pillow_refuses_them_each_in_its_own_words() {
    let whole = fixture("decode", "color_420.jpg");
    let half = &whole[..whole.len() / 2];
    let decoded = |bytes: &[u8]| decode_bytes(bytes, Transform::squash(32));
    for (bytes, accepted) in [
        (&whole[..], true),
        (&whole[..whole.len() - 1], false),
        (&whole[..whole.len() - 2], false),
        (&whole[..20], false),
        (&[&whole, &b"garbage\xff\xd8"[..]].concat(), true),
        (&[half, b"\xff\xd9"].concat(), true),
    ] {
        let error = decoded(bytes).err();
        assert_eq!(error.is_none(), accepted, "{} {error:?}", bytes.len());
    }
    assert!(matches!(decoded(b""), Err(DecodeError::Empty)));
    let text = decoded(b"not a picture at all\n");
    assert!(matches!(text, Err(DecodeError::UnknownFormat(_))));
    assert!(matches!(decoded(half), Err(DecodeError::Truncated)));
    let absent = ImageFile::Plain(format!("{FIXTURES}/absent.jpg"));
    let absent = decode_file(&absent, Transform::squash(32));
    assert!(matches!(absent, Err(DecodeError::Read(_))));
}

#[test]
fn a_header_that_claims_a_huge_image_is_refused_before_memory_is_taken() {
    let mut jpeg = fixture("decode", "color_420.jpg");
    let frame = jpeg
        .windows(2)
        .position(|marker| marker == [0xFF, 0xC0])
        .unwrap();
    // T.81 B.2.2: length, precision, then height and width.
    for side in [5, 7] {
        jpeg[frame + side..][..2].copy_from_slice(&65_000_u16.to_be_bytes());
    }
    assert!(matches!(
        decode_bytes(&jpeg, Transform::squash(32)),
        Err(DecodeError::TooManyPixels {
            width: 65_000,
            height: 65_000
        })
    ));
}

#[test]
fn a_jpeg_with_more_scans_than_programs_write_is_refused_before_it_takes_hours() {
    let jpeg = fixture("decode", "progressive.jpg");
    let scan = jpeg.windows(2).rposition(|marker| marker == [0xFF, 0xDA]);
    let (start, last) = jpeg.split_at(scan.unwrap());
    let last = last.strip_suffix(&[0xFF, 0xD9]).unwrap();
    let decode_scans = |scans| {
        let jpeg = [start, &last.repeat(scans), &[0xFF, 0xD9]].concat();
        decode_bytes(&jpeg, Transform::squash(8))
    };
    assert!(decode_scans(400).is_ok());
    assert!(matches!(
        decode_scans(500),
        Err(DecodeError::TooManyScans(501..))
    ));
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn arbitrary_bytes_never_panic(tail in prop::collection::vec(any::<u8>(), 0..400)) {
        let jpeg = [&[0xFF, 0xD8], &tail[..], &[0xFF, 0xD9]].concat();
        let _ = decode_bytes(&jpeg, Transform::squash(8));
    }

    #[test]
    fn damaged_jpegs_never_panic(
        name in prop::sample::select(&["color_420", "progressive", "restarts", "ycck"][..]),
        damage in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..6),
        keep in 0.5..1.5f64,
    ) {
        let mut jpeg = fixture("decode", &format!("{name}.jpg"));
        for (place, byte) in damage {
            let place = place.index(jpeg.len());
            jpeg[place] = byte;
        }
        jpeg.truncate((jpeg.len() as f64 * keep) as usize);
        jpeg.extend([0xFF, 0xD9]);
        if let Ok(image) = decode_bytes(&jpeg, Transform::squash(8)) {
            prop_assert_eq!(image.len(), 8 * 8 * 3);
        }
    }
}
