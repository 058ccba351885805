//! Compares resizing between many sizes with Pillow's output, as recorded by `fixtures/record_resize.py`.

use kernels::resize::{AxisFilter, resize};
use sha2::{Digest, Sha256};

const RECORDS: &[u8] = include_bytes!("../fixtures/resize.bin");

/// Returns a noise image: the top byte of Knuth's multiplicative hash of each index.
fn noise(width: u32, height: u32) -> Vec<u8> {
    let places = 0..3 * width * height;
    places
        .map(|place| (place.wrapping_mul(2_654_435_761) >> 24) as u8)
        .collect()
}

#[test]
fn every_pixel_of_every_size_is_pillows() {
    let (records, _) = RECORDS.as_chunks::<16>();
    assert!(records.len() > 400);
    let mut wrong = Vec::new();
    for record in records {
        let (sides, digest) = record.split_at(8);
        let side = |at: usize| u32::from(u16::from_le_bytes([sides[2 * at], sides[2 * at + 1]]));
        let (width, height, across, down) = (side(0), side(1), side(2), side(3));
        let mut scaled = vec![0; 3 * (across * down) as usize];
        resize(
            &noise(width, height),
            width as usize,
            &AxisFilter::new(width, across, 0..across),
            &AxisFilter::new(height, down, 0..down),
            &mut scaled,
        );
        if !Sha256::digest(&scaled).starts_with(digest) {
            wrong.push(format!("{width}x{height} to {across}x{down}"));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}
