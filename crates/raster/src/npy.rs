//! Reads an array in NumPy's `.npy` format. The bands are the first or the last of three axes: the one that leaves
//! a square, or else the shorter.

use half::f16;

use crate::declared::{Declared, Number, Stored};
use crate::image::{Error, Raster, SampleType, checked_size};

pub(crate) fn read(file: &[u8]) -> Result<Raster, Error> {
    let (header, data) = split(file).ok_or_else(Error::truncated)?;
    let invalid = || Error::corrupt("its NumPy header is invalid");
    let dtype = field(header, "descr")
        .and_then(|value| value.split(['\'', '"']).nth(1))
        .ok_or_else(invalid)?;
    let is_fortran = field(header, "fortran_order")
        .ok_or_else(invalid)?
        .starts_with("True");
    let lengths = lengths(header).ok_or_else(invalid)?;
    let (shape, strides) = axes(&lengths, is_fortran).ok_or_else(|| {
        Error::Unsupported(format!(
            "an array of shape {lengths:?}, but an image has two or three axes"
        ))
    })?;
    let count = checked_size(shape, file.len())?;
    let values = values(dtype, data, count)?;
    let [height, width, bands] = shape;
    let band = |band: usize| {
        let row =
            |y: usize| (0..width).map(move |x| y * strides[0] + x * strides[1] + band * strides[2]);
        (0..height).flat_map(row).map(|at| values[at]).collect()
    };
    Ok(Raster {
        height: height as u32,
        width: width as u32,
        bands: (0..bands).map(band).collect(),
        // Booleans are 0 and 1, which are not black and white as bytes.
        sample_type: match &dtype[1..] {
            "b1" => SampleType::Other,
            _ => SampleType::of(stored(dtype)),
        },
        colours: if bands >= 3 { 3 } else { 1 },
        alpha: None,
        no_data: None,
        declared: Declared::of(stored(dtype)),
    })
}

/// Describes a `dtype` that [`values`] has accepted.
fn stored(dtype: &str) -> Stored {
    let number = match &dtype[1..2] {
        "f" => Number::Float,
        "i" => Number::Signed,
        _ => Number::Unsigned,
    };
    Stored::new(number, 8 * dtype[2..].parse().unwrap_or(1_u8))
}

/// Returns the header, which is a dictionary in Python's syntax, and the data.
fn split(file: &[u8]) -> Option<(&str, &[u8])> {
    let (length, rest) = match file.get(6..)? {
        [1, _, a, b, rest @ ..] => (u32::from_le_bytes([*a, *b, 0, 0]), rest),
        [_, _, a, b, c, d, rest @ ..] => (u32::from_le_bytes([*a, *b, *c, *d]), rest),
        _ => return None,
    };
    let (header, data) = rest.split_at_checked(length as usize)?;
    Some((str::from_utf8(header).ok()?, data))
}

/// Returns the header from the value of `key` on.
fn field<'a>(header: &'a str, key: &str) -> Option<&'a str> {
    Some(header.split_once(key)?.1.split_once(':')?.1.trim_start())
}

fn lengths(header: &str) -> Option<Vec<usize>> {
    let (tuple, _) = field(header, "shape")?.strip_prefix('(')?.split_once(')')?;
    let parts = tuple
        .split(',')
        .map(|part| part.trim().trim_end_matches('L'));
    parts
        .filter(|part| !part.is_empty())
        .map(|part| part.parse().ok())
        .collect()
}

/// Whether the first of three axes holds the bands, rather than the last.
pub(crate) fn has_bands_first([first, second, third]: [usize; 3]) -> bool {
    first != second && (first < third || second == third)
}

/// Returns the length and the stride of the rows, the columns and the bands.
fn axes(lengths: &[usize], is_fortran: bool) -> Option<([usize; 3], [usize; 3])> {
    let lengths = match *lengths {
        [height, width] => [height, width, 1],
        [first, second, third] | [1, first, second, third] => [first, second, third],
        _ => return None,
    };
    let [first, second, third] = lengths;
    let strides = match is_fortran {
        true => [1, first, first.saturating_mul(second)],
        false => [second.saturating_mul(third), third, 1],
    };
    let order = if has_bands_first(lengths) {
        [1, 2, 0]
    } else {
        [0, 1, 2]
    };
    Some((
        order.map(|axis| lengths[axis]),
        order.map(|axis| strides[axis]),
    ))
}

/// Converts the first `count` numbers of `data`, whose `dtype` is such as `<f4`.
fn values(dtype: &str, data: &[u8], count: usize) -> Result<Vec<f32>, Error> {
    fn convert<const BYTES: usize>(
        data: &[u8],
        count: usize,
        is_big_endian: bool,
        to_float: impl Fn([u8; BYTES]) -> f32,
    ) -> Result<Vec<f32>, Error> {
        let numbers = data
            .as_chunks::<BYTES>()
            .0
            .get(..count)
            .ok_or_else(Error::truncated)?;
        let number = |mut bytes: [u8; BYTES]| {
            if is_big_endian {
                bytes.reverse();
            }
            to_float(bytes)
        };
        Ok(numbers.iter().copied().map(number).collect())
    }
    macro_rules! from {
        ($type:ty) => {
            convert(data, count, dtype.starts_with('>'), |bytes| {
                <$type>::from_le_bytes(bytes) as f32
            })
        };
    }
    match dtype.get(1..).unwrap_or_default() {
        "u1" | "b1" => from!(u8),
        "u2" => from!(u16),
        "u4" => from!(u32),
        "u8" => from!(u64),
        "i1" => from!(i8),
        "i2" => from!(i16),
        "i4" => from!(i32),
        "i8" => from!(i64),
        "f2" => convert(data, count, dtype.starts_with('>'), |bytes| {
            f16::from_le_bytes(bytes).to_f32()
        }),
        "f4" => convert(data, count, dtype.starts_with('>'), f32::from_le_bytes),
        "f8" => from!(f64),
        _ => Err(Error::Unsupported(
            "an array of other things than real numbers: save it as float32".to_owned(),
        )),
    }
}
