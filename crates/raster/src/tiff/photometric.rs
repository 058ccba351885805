//! The photometric interpretation of a TIFF.

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Photometric {
    WhiteIsZero,
    BlackIsZero,
    Rgb,
    Palette,
    Cmyk,
    YCbCr,
    Other,
}

impl Photometric {
    pub fn of(tag: u16) -> Self {
        match tag {
            0 => Self::WhiteIsZero,
            1 => Self::BlackIsZero,
            2 => Self::Rgb,
            3 => Self::Palette,
            5 => Self::Cmyk,
            6 => Self::YCbCr,
            _ => Self::Other,
        }
    }

    pub fn name(self) -> &'static str {
        match self {
            Self::WhiteIsZero | Self::BlackIsZero => "grey levels",
            Self::Rgb => "RGB",
            Self::Palette => "palette colours",
            Self::Cmyk => "CMYK",
            Self::YCbCr => "YCbCr",
            Self::Other => "an unsupported colour space",
        }
    }

    pub fn is_grey(self) -> bool {
        matches!(self, Self::WhiteIsZero | Self::BlackIsZero)
    }

    /// Returns the number of samples that make up a colour.
    pub fn channels(self) -> usize {
        match self {
            Self::WhiteIsZero | Self::BlackIsZero | Self::Palette => 1,
            Self::Rgb | Self::YCbCr => 3,
            Self::Cmyk => 4,
            Self::Other => usize::MAX,
        }
    }
}
