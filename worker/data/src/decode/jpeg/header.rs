//! The marker segments of a JPEG: ITU-T T.81, annex B.

use std::io::BufRead;

const END_OF_IMAGE: u8 = 0xD9;
const START_OF_SCAN: u8 = 0xDA;
/// The APP1 marker, whose segment holds EXIF or XMP data.
const METADATA: u8 = 0xE1;
pub(super) const XMP: &[u8] = b"http://ns.adobe.com/xap/1.0/\0";

/// Returns the code and the payload of each of a JPEG's marker segments.
///
/// B.1.1: a marker is 0xFF and a code that is neither 0 (a stuffed byte of coded data) nor 0xFF
/// (fill); all but the restart markers, TEM and SOI/EOI are followed by a length that counts
/// itself.
fn markers(jpeg: &[u8]) -> impl Iterator<Item = (u8, &[u8])> {
    let mut rest = jpeg.get(2..).unwrap_or_default();
    std::iter::from_fn(move || {
        loop {
            rest.skip_until(0xFF).ok()?;
            let code = rest.iter().position(|&byte| byte != 0xFF)?;
            let marker = rest[code];
            rest = &rest[code + 1..];
            match marker {
                END_OF_IMAGE => return Some((marker, &[][..])),
                0x00 | 0x01 | 0xD0..=0xD8 => {}
                _ => {
                    let length = usize::from(u16::from_be_bytes(*rest.first_chunk()?));
                    let segment = rest.split_off(..length)?;
                    return Some((marker, segment.get(2..).unwrap_or_default()));
                }
            }
        }
    })
}

/// Returns the first metadata segment before the first scan that starts with `identifier`, which it includes.
pub(super) fn metadata<'a>(jpeg: &'a [u8], identifier: &[u8]) -> Option<&'a [u8]> {
    markers(jpeg)
        .take_while(|(marker, _)| *marker != START_OF_SCAN)
        .find(|(marker, payload)| *marker == METADATA && payload.starts_with(identifier))
        .map(|(_, payload)| payload)
}

/// Returns the number of scans, or `None` if the file has no end-of-image marker.
pub(super) fn scans(jpeg: &[u8]) -> Option<usize> {
    let mut scans = 0;
    for (marker, _) in markers(jpeg) {
        match marker {
            END_OF_IMAGE => return Some(scans),
            START_OF_SCAN => scans += 1,
            _ => {}
        }
    }
    None
}
