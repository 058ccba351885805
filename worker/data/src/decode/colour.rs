//! Colour conversions to RGB that match Pillow's.

/// Converts CMYK to RGB: each channel is `(255 - ink) * (255 - k) / 255`, rounded.
pub(super) fn cmyk_to_rgb([c, m, y, k]: [u8; 4]) -> [u8; 3] {
    let light = 255 - u32::from(k);
    [c, m, y].map(|ink| {
        let product = u32::from(ink) * light + 128;
        // Product / 255, rounded; it is at most `light`.
        (light - ((product + (product >> 8)) >> 8)) as u8
    })
}

/// Converts full-range ITU-R BT.601 YCbCr to RGB, as the JFIF specification defines it.
pub(super) fn ycbcr_to_rgb([y, cb, cr]: [u8; 3]) -> [u8; 3] {
    let (y, cb, cr) = (f32::from(y), f32::from(cb) - 128.0, f32::from(cr) - 128.0);
    let green = y - 0.344_136 * cb - 0.714_136 * cr;
    // A cast saturates.
    [y + 1.402 * cr, green, y + 1.772 * cb].map(|level| level.round() as u8)
}

/// Converts RGBA with premultiplied alpha to straight RGB.
pub(super) fn unmultiplied([r, g, b, alpha]: [u8; 4]) -> [u8; 3] {
    [r, g, b].map(|level| match alpha {
        0 => 0,
        alpha => (u32::from(level) * 255 / u32::from(alpha)).min(255) as u8,
    })
}
