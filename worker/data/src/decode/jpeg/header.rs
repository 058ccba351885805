//! The marker segments of a JPEG: ITU-T T.81, annex B.

use std::io::BufRead;

use super::super::orientation::EXIF;

const END_OF_IMAGE: u8 = 0xD9;
const START_OF_SCAN: u8 = 0xDA;
/// The APP1 marker, whose segment holds EXIF or XMP data.
const METADATA: u8 = 0xE1;
const XMP: &[u8] = b"http://ns.adobe.com/xap/1.0/\0";

/// An iterator over a JPEG's marker segments. It yields each marker code with its payload.
struct Markers<'a> {
    rest: &'a [u8],
}

impl<'a> Markers<'a> {
    fn of(jpeg: &'a [u8]) -> Self {
        Self {
            rest: jpeg.get(2..).unwrap_or_default(),
        }
    }
}

impl<'a> Iterator for Markers<'a> {
    type Item = (u8, &'a [u8]);

    /// B.1.1: a marker is 0xFF and a code that is neither 0 (a stuffed byte of coded data) nor 0xFF
    /// (fill); all but the restart markers, TEM and SOI/EOI are followed by a length that counts
    /// itself.
    fn next(&mut self) -> Option<Self::Item> {
        loop {
            self.rest.skip_until(0xFF).ok()?;
            let code = self.rest.iter().position(|&byte| byte != 0xFF)?;
            let marker = self.rest[code];
            self.rest = &self.rest[code + 1..];
            match marker {
                END_OF_IMAGE => return Some((marker, &[])),
                0x00 | 0x01 | 0xD0..=0xD8 => {}
                _ => {
                    let (&length, _) = self.rest.split_first_chunk::<2>()?;
                    let length = usize::from(u16::from_be_bytes(length));
                    let segment = self.rest.get(..length)?;
                    self.rest = &self.rest[length..];
                    return Some((marker, segment.get(2..).unwrap_or_default()));
                }
            }
        }
    }
}

/// The metadata segments that precede a JPEG's first scan.
#[derive(Default)]
pub(super) struct Metadata<'a> {
    /// The first EXIF segment, including its `Exif` identifier.
    pub(super) exif: Option<&'a [u8]>,
    /// The first XMP segment.
    pub(super) xmp: Option<&'a [u8]>,
}

impl<'a> Metadata<'a> {
    pub(super) fn read(jpeg: &'a [u8]) -> Self {
        let mut found = Self::default();
        let segments = Markers::of(jpeg).take_while(|(marker, _)| *marker != START_OF_SCAN);
        for (_, parameters) in segments.filter(|(marker, _)| *marker == METADATA) {
            if parameters.starts_with(EXIF) {
                found.exif = found.exif.or(Some(parameters));
            } else if parameters.starts_with(XMP) {
                found.xmp = found.xmp.or(Some(parameters));
            }
        }
        found
    }
}

/// Returns the number of scans, or `None` if the file has no end-of-image marker.
pub(super) fn scans(jpeg: &[u8]) -> Option<usize> {
    let mut scans = 0;
    for (marker, _) in Markers::of(jpeg) {
        match marker {
            END_OF_IMAGE => return Some(scans),
            START_OF_SCAN => scans += 1,
            _ => {}
        }
    }
    None
}
