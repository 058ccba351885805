//! Decodes the first frame of a GIF, as Pillow does: any area that the frame does not cover gets the
//! transparent colour or else palette entry 0, and a frame that exceeds the canvas enlarges it.

use gif::{ColorOutput, DecodeOptions};
use models::preprocessing::Transparency;

use super::alpha::composite;
use super::{DecodeError, Image, check_size};

pub(super) fn decode(bytes: &[u8], transparency: Transparency) -> Result<Image, DecodeError> {
    let corrupt = |error: gif::DecodingError| DecodeError::Corrupt(error.to_string());
    let mut options = DecodeOptions::new();
    options.set_color_output(ColorOutput::Indexed);
    let mut decoder = options.read_info(bytes).map_err(corrupt)?;
    let (width, height) = (decoder.width(), decoder.height());
    let frame = decoder.next_frame_info().map_err(corrupt)?;
    let frame = frame.ok_or_else(|| DecodeError::Corrupt("it has no frame".to_owned()))?;
    let (left, top) = (usize::from(frame.left), usize::from(frame.top));
    let row = usize::from(frame.width);
    let width = usize::from(width).max(left + row);
    let height = usize::from(height).max(top + usize::from(frame.height));
    check_size(width, height)?;
    let transparent = frame.transparent;
    let mut frame = vec![0; decoder.buffer_size()];
    decoder.read_into_buffer(&mut frame).map_err(corrupt)?;
    // Without a palette, Pillow treats the indices as grey levels.
    let palette = decoder.palette().ok().map(|bytes| bytes.as_chunks::<3>().0);
    let color = |index: u8| match palette {
        Some(palette) => palette.get(usize::from(index)).copied().unwrap_or_default(),
        None => [index; 3],
    };
    let mut indices = vec![transparent.unwrap_or(0); width * height];
    let lines = indices.chunks_exact_mut(width).skip(top);
    for (line, frame) in lines.zip(frame.chunks_exact(row.max(1))) {
        line[left..][..row].copy_from_slice(frame);
    }
    let rgb: Vec<[u8; 3]> = indices.iter().map(|index| color(*index)).collect();
    let mut rgb = rgb.into_flattened();
    if let Some(transparent) = transparent {
        let alpha = |index: &u8| if *index == transparent { 0 } else { u8::MAX };
        composite(&mut rgb, indices.iter().map(alpha), transparency);
    }
    let (width, height) = (width as u32, height as u32);
    Ok(Image { rgb, width, height })
}
