//! Compares the decoder with Pillow on random JPEGs that vary in colour space, subsampling, scans, restart
//! markers, and progressive and arithmetic coding. `tests/fixtures/record_jpegs.py` generated them and
//! recorded Pillow's output. Set `JPEGS` to test another file from that script.

use data_encoding::HEXLOWER;
use sha2::{Digest, Sha256};

use super::*;

const RECORDED: &[u8] = include_bytes!("../../../tests/fixtures/jpegs.bin");

/// Returns each JPEG of a recorded file, with the SHA-256 of its pixels.
fn records(mut rest: &[u8]) -> Vec<(&[u8], &[u8])> {
    let mut records = Vec::new();
    while let Some((length, more)) = rest.split_first_chunk::<4>() {
        let (record, more) = more.split_at(u32::from_le_bytes(*length) as usize + 32);
        records.push(record.split_at(record.len() - 32));
        rest = more;
    }
    assert!(records.len() >= 300);
    records
}

fn pixels(jpeg: &[u8], jpeg_draft: u32) -> Result<Vec<u8>, DecodeError> {
    let preprocessing = Preprocessing {
        jpeg_draft,
        ..Preprocessing::TORCHVISION
    };
    Ok(decode(jpeg, preprocessing)?.into_upright().rgb)
}

#[test]
fn random_jpegs_have_the_very_pixels_of_pillow() {
    let other = std::env::var_os("JPEGS").map(|path| std::fs::read(path).unwrap());
    let mut wrong = Vec::new();
    for (number, (jpeg, expected)) in (0..).zip(records(other.as_deref().unwrap_or(RECORDED))) {
        match pixels(jpeg, 0) {
            Err(error) => wrong.push(format!("number {number} {error}")),
            Ok(ours) if Sha256::digest(&ours)[..] != *expected => {
                wrong.push(format!("number {number} has other pixels"));
            }
            Ok(_) => {}
        }
    }
    assert!(wrong.is_empty(), "{}:\n{}", wrong.len(), wrong.join("\n"));
}

/// The digest is that of Pillow 13's pixels of all images in turn, after `draft("RGB", (6, 6))`. Their sides of up to
/// 90 pixels lead to every scale.
#[test]
fn drafts_have_the_very_pixels_of_pillow() {
    let drafts = records(RECORDED)
        .into_iter()
        .flat_map(|(jpeg, _)| pixels(jpeg, 6).unwrap());
    assert_eq!(
        HEXLOWER.encode(&Sha256::digest(Vec::from_iter(drafts))),
        "1e588466cf040c333ac40ab63a6749293ea154d0ec075165cd8995227082f55c"
    );
}
