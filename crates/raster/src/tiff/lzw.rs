//! Decompresses the LZW strips or tiles of a page. The `tiff` crate fails on some sound ones, depending on their pixels:
//! <https://github.com/image-rs/image-tiff/issues/395>.

use tiff::tags::Tag;

use super::patch::set_tag;
use super::{PLANAR, Tiff, describe_page};
use crate::image::Error;

pub(super) const LZW: u16 = 5;
const UNCOMPRESSED: u32 = 1;

const CLEAR: usize = 256;
const END: usize = 257;
const FIRST_STRING: usize = 258;
const MAX_CODE_BITS: u32 = 12;
/// No code stands for more bytes than the table has entries.
const MAX_BYTES_PER_BYTE: usize = 1 << MAX_CODE_BITS;
/// The most bytes of a file with its decompressed samples, which keeps its offsets within 32 bits.
const MAX_BYTES: usize = 3 << 30;
/// The bytes that the tiles of a small image may take beyond it.
const MAX_PADDING: usize = 256 << 20;

/// Appends the samples of the current page to `copy`, and makes the page refer to them.
pub(super) fn unpack(tiff: &mut Tiff<'_>, file: &[u8], copy: &mut Vec<u8>) -> Result<(), Error> {
    let ((width, height), bits, samples) = describe_page(tiff)?;
    let is_planar = tiff.find_tag_unsigned(Tag::PlanarConfiguration)? == Some(PLANAR);
    let is_tiled = tiff.find_tag(Tag::TileOffsets)?.is_some();
    let (offsets_tag, counts_tag) = match is_tiled {
        true => (Tag::TileOffsets, Tag::TileByteCounts),
        false => (Tag::StripOffsets, Tag::StripByteCounts),
    };
    let (columns, rows) = tiff.chunk_dimensions();
    let rows = if is_tiled { rows } else { rows.min(height) }.max(1);
    let row_samples = columns as usize * if is_planar { 1 } else { samples };
    let row_bytes = row_samples.saturating_mul(bits.into()).div_ceil(8);
    let full = row_bytes.saturating_mul(rows as usize);
    let offsets = tiff.get_tag_u64_vec(offsets_tag)?;
    let counts = tiff.get_tag_u64_vec(counts_tag)?;
    let total = full.saturating_mul(offsets.len());
    if total.saturating_add(copy.len()) > MAX_BYTES {
        return Err(Error::corrupt("its samples take more than 3 GiB"));
    }
    let pixels = width as usize * height as usize;
    let image_bytes = pixels.saturating_mul(samples * usize::from(bits)) / 8;
    if total > image_bytes.saturating_mul(4).saturating_add(MAX_PADDING) {
        return Err(Error::corrupt("its tiles are far larger than the image"));
    }
    if total > 2 * MAX_BYTES_PER_BYTE * file.len() {
        return Err(Error::truncated());
    }
    let (across, down) = (width.div_ceil(columns.max(1)), height.div_ceil(rows));
    let mut places = Vec::new();
    for (index, (offset, count)) in (0..).zip(offsets.into_iter().zip(counts)) {
        let rest = file.get(offset as usize..).unwrap_or_default();
        let start = copy.len();
        decompress(rest.get(..count as usize).unwrap_or(rest), copy, full);
        let rows_in_image = rows.min(height - index / across % down * rows);
        if copy.len() - start < row_bytes * rows_in_image as usize {
            return Err(Error::corrupt(
                "it is truncated, or its LZW data is damaged",
            ));
        }
        copy.resize(start + full, 0);
        places.push(start as u32);
    }
    set_tag(tiff, copy, offsets_tag, &places)?;
    set_tag(tiff, copy, counts_tag, &vec![full as u32; places.len()])?;
    set_tag(tiff, copy, Tag::Compression, &[UNCOMPRESSED])
}

/// Appends what `packed` holds (TIFF 6.0, section 13), until there are `wanted` bytes or a code is invalid. Like libtiff,
/// it needs no end code.
fn decompress(packed: &[u8], output: &mut Vec<u8>, wanted: usize) {
    let end = output.len() + wanted;
    // Where the output of each code since the last clear code starts. The string that a code adds to the table is
    // that output and the next byte.
    let mut starts: Vec<usize> = Vec::new();
    let (mut bytes, mut buffer, mut buffered) = (packed.iter(), 0_usize, 0);
    while output.len() < end {
        let bits = ((FIRST_STRING + starts.len()).ilog2() + 1).min(MAX_CODE_BITS);
        while buffered < bits {
            let Some(byte) = bytes.next() else { return };
            buffer = buffer << 8 | usize::from(*byte);
            buffered += 8;
        }
        buffered -= bits;
        let code = buffer >> buffered & ((1 << bits) - 1);
        starts.push(output.len());
        match code {
            ..CLEAR => output.push(code as u8),
            CLEAR => starts.clear(),
            END => return,
            _ => {
                let Some(&[start, next, ..]) = starts.get(code - FIRST_STRING..) else {
                    return;
                };
                output.extend_from_within(start..next);
                output.push(output[next]);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn decompressed(codes: &[u16], wanted: usize) -> Vec<u8> {
        let bits = Vec::from_iter(
            codes
                .iter()
                .flat_map(|code| (0..9).rev().map(move |bit| (code >> bit & 1) as u8)),
        );
        let byte =
            |bits: &[u8]| bits.iter().fold(0, |byte, bit| byte << 1 | bit) << (8 - bits.len());
        let mut output = Vec::new();
        decompress(
            &Vec::from_iter(bits.chunks(8).map(byte)),
            &mut output,
            wanted,
        );
        output
    }

    #[test]
    fn a_stream_needs_no_end_code_and_stops_at_an_invalid_one() {
        let codes = [256, 7, 258, 8, 8, 258, 6, 6];
        assert_eq!(decompressed(&codes, 9), [7, 7, 7, 8, 8, 7, 7, 6, 6]);
        assert_eq!(decompressed(&[256, 7, 259, 8], 9), [7]);
    }
}
