//! Changes tags in a copy of a file, to make the `tiff` crate return samples that it would omit, convert or misread.

use tiff::tags::{ByteOrder, Tag};

use super::Tiff;
use crate::image::Error;

/// The field type of 32-bit values.
const LONG: usize = 4;

/// Replaces the values of a tag of the decoder's current page, in a copy of its `file`. Values that do not fit into the
/// entry are appended (TIFF 6.0, section 2).
pub(super) fn set_tag(
    tiff: &mut Tiff<'_>,
    file: &mut Vec<u8>,
    tag: Tag,
    values: &[u32],
) -> Result<(), Error> {
    let order = tiff.byte_order();
    let encoded = |value: usize, width: usize| {
        let mut bytes = (value as u64).to_le_bytes()[..width].to_vec();
        if order == ByteOrder::BigEndian {
            bytes.reverse();
        }
        bytes
    };
    // BigTIFF has wider fields.
    let (count_width, width) = match file.get(2..4) == Some(&encoded(43, 2)) {
        true => (8, 8),
        false => (2, 4),
    };
    let lacking = || Error::corrupt(format!("it has no {tag:?} tag"));
    let first = tiff.ifd_pointer().ok_or_else(lacking)?.0 as usize + count_width;
    let (name, entry_width) = (encoded(tag.to_u16().into(), 2), 4 + 2 * width);
    let index = file
        .get(first..)
        .unwrap_or_default()
        .chunks_exact(entry_width)
        .position(|entry| entry.starts_with(&name))
        .ok_or_else(lacking)?;
    let mut value = Vec::from_iter(values.iter().flat_map(|value| encoded(*value as usize, 4)));
    if value.len() > width {
        let place = encoded(file.len(), width);
        file.append(&mut value);
        value = place;
    }
    value.resize(width, 0);
    let entry = [name, encoded(LONG, 2), encoded(values.len(), width), value].concat();
    file[first + index * entry_width..][..entry_width].copy_from_slice(&entry);
    Ok(())
}
