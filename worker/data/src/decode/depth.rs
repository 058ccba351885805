//! Reduces 16-bit samples to 8 bits. Cameras and scanners often store 10, 12 or 14 bits in the low bits of a
//! sample, and the file does not say so.

use models::preprocessing::BitDepth;

/// The number of low bits to drop from the samples of one image.
#[derive(Debug, Clone, Copy)]
pub(super) struct Shifts {
    colour: u32,
    alpha: u32,
}

impl Shifts {
    /// `pixels` yields the highest colour sample and the alpha of each pixel.
    pub(super) fn of(depth: BitDepth, pixels: impl Iterator<Item = (u16, u16)>) -> Self {
        if depth == BitDepth::Sixteen {
            return Self {
                colour: 8,
                alpha: 8,
            };
        }
        // The colours under transparent pixels must not affect the result.
        let visible = pixels.filter(|(_, alpha)| *alpha > 0);
        let (highest, most_opaque) = visible
            .fold((0, 0), |(highest, most_opaque), (level, alpha)| {
                (level.max(highest), alpha.max(most_opaque))
            });
        let colour = bits(depth, highest.into()) - 8;
        // Alpha has either the range of the colours or all 16 bits.
        let alpha = if most_opaque >> colour > 255 {
            8
        } else {
            colour
        };
        Self { colour, alpha }
    }

    pub(super) fn colour(self, sample: u16) -> u8 {
        (sample >> self.colour).min(255) as u8
    }

    pub(super) fn alpha(self, sample: u16) -> u8 {
        (sample >> self.alpha).min(255) as u8
    }
}

/// Returns the number of significant bits, from 8 to 16, of an image whose highest sample is `highest`.
pub(super) fn bits(depth: BitDepth, highest: u32) -> u32 {
    match depth {
        BitDepth::Auto => (u32::BITS - highest.leading_zeros())
            .next_multiple_of(2)
            .clamp(8, 16),
        BitDepth::Eight => 8,
        BitDepth::Ten => 10,
        BitDepth::Twelve => 12,
        BitDepth::Fourteen => 14,
        BitDepth::Sixteen => 16,
    }
}
