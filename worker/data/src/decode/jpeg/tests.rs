//! Compares the decoder with Pillow on random JPEGs that vary in colour space, subsampling, scans, restart
//! markers, and progressive and arithmetic coding. `tests/fixtures/record_jpegs.py` generated them and
//! recorded Pillow's output. Set `JPEGS` to test another file from that script.

use std::path::{Path, PathBuf};

use sha2::{Digest, Sha256};

use super::*;

#[test]
fn random_jpegs_have_the_very_pixels_of_pillow() {
    let recorded = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/jpegs.bin");
    let path = std::env::var_os("JPEGS").map_or(recorded, PathBuf::from);
    let bytes = std::fs::read(path).unwrap();
    let (mut rest, mut number, mut wrong) = (&bytes[..], 0, Vec::new());
    while let Some((length, more)) = rest.split_first_chunk::<4>() {
        let (jpeg, more) = more.split_at(u32::from_le_bytes(*length) as usize);
        let (expected, more) = more.split_at(32);
        rest = more;
        let rgb = |image| match image {
            Original::Rgb(image) => image.rgb,
            Original::Planes(planes, ..) => planes.to_rgb(),
        };
        match decode(jpeg, ExifOrientation::Ignore).map(rgb) {
            Err(error) => wrong.push(format!("number {number} {error}")),
            Ok(ours) if Sha256::digest(&ours)[..] != *expected => {
                wrong.push(format!("number {number} has other pixels"));
            }
            Ok(_) => {}
        }
        number += 1;
    }
    assert!(number >= 300);
    assert!(wrong.is_empty(), "{}:\n{}", wrong.len(), wrong.join("\n"));
}
