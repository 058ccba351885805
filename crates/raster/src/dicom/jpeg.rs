//! Walks the marker segments of a JPEG stream (ITU-T T.81, annex B), and tells its colour space.

pub(super) const LOSSLESS_FRAME: u8 = 0xC3;
pub(super) const HUFFMAN_TABLES: u8 = 0xC4;
pub(super) const SCAN: u8 = 0xDA;
const END_OF_IMAGE: u8 = 0xD9;
const JFIF: u8 = 0xE0;
const ADOBE: u8 = 0xEE;

/// Returns the marker and the parameters of the next segment, and moves `bytes` beyond it.
pub(super) fn next_segment<'a>(bytes: &mut &'a [u8]) -> Option<(u8, &'a [u8])> {
    // The other codes are stuffing, padding, restart markers and the start of the image, which have no parameters.
    let has_parameters = |pair: &[u8]| matches!(pair, [0xFF, 0xC0..=0xCF | 0xD9..=0xFE]);
    let (_, &[_, marker, high, low, ref rest @ ..]) =
        bytes.split_at(bytes.windows(2).position(has_parameters)?)
    else {
        return None;
    };
    let length = usize::from(u16::from_be_bytes([high, low])).checked_sub(2)?;
    let (parameters, rest) = rest.split_at_checked(length)?;
    *bytes = rest;
    (marker != END_OF_IMAGE).then_some((marker, parameters))
}

/// What the segments before the first scan say.
#[derive(Default)]
pub(super) struct Markers {
    pub(super) is_lossless: bool,
    /// Whether the components are named R, G and B.
    pub(super) names_rgb: bool,
    has_jfif: bool,
    adobe_transform: Option<u8>,
}

impl Markers {
    pub(super) fn of(mut bytes: &[u8]) -> Self {
        let mut markers = Self::default();
        while let Some((marker, parameters)) = next_segment(&mut bytes) {
            match marker {
                SCAN => break,
                JFIF => markers.has_jfif |= parameters.starts_with(b"JFIF"),
                ADOBE if parameters.starts_with(b"Adobe") => {
                    markers.adobe_transform = parameters.get(11).copied();
                }
                0xC0..=LOSSLESS_FRAME => {
                    let names = parameters.iter().skip(6).step_by(3);
                    markers.names_rgb = names.map(u8::to_ascii_uppercase).eq(*b"RGB");
                    markers.is_lossless = marker == LOSSLESS_FRAME;
                }
                _ => {}
            }
        }
        markers
    }

    /// Returns whether the components of a lossy stream are YCbCr, unless the stream does not say.
    pub(super) fn is_ycbcr(&self) -> Option<bool> {
        match (self.names_rgb, self.has_jfif) {
            (true, _) => Some(false),
            (false, true) => Some(true),
            (false, false) => self.adobe_transform.map(|transform| transform != 0),
        }
    }
}
