//! Reads the samples of a PNG, which thermal cameras and microscopes write with 16 bits.

use std::io::Cursor;

use png::{BitDepth, Decoder, Transformations};

use crate::image::{Error, Raster, SampleType, checked_size};

pub(crate) fn read(file: &[u8]) -> Result<Raster, Error> {
    let mut decoder = Decoder::new(Cursor::new(file));
    decoder.set_transformations(Transformations::EXPAND);
    let mut reader = decoder.read_info().map_err(Error::corrupt)?;
    let ((width, height), (colour_type, depth)) =
        (reader.info().size(), reader.output_color_type());
    let shape = [height as usize, width as usize, colour_type.samples()];
    let is_wide = depth == BitDepth::Sixteen;
    let mut bytes = vec![0; checked_size(shape, file.len())? * if is_wide { 2 } else { 1 }];
    reader.next_frame(&mut bytes).map_err(Error::corrupt)?;
    let mut raster = match is_wide {
        true => Raster::interleaved(shape, SampleType::U16, bytes.as_chunks().0, |bytes| {
            u16::from_be_bytes(bytes).into()
        }),
        false => Raster::interleaved(shape, SampleType::U8, &bytes, f32::from),
    };
    // The samples of a PNG fill their range however many bits are significant, so they need no scaling.
    let stored = &mut raster.declared.stored;
    if let Some(&[bits, ..]) = reader.info().sbit.as_deref() {
        stored.significant_bits = bits.clamp(1, stored.bits);
    }
    Ok(Raster {
        alpha: (raster.bands.len() > raster.colours).then_some(raster.colours),
        ..raster
    })
}
