//! Decodes lossless JPEG with Huffman coding (ITU-T T.81, annex H). The crate `jpeg-decoder` returns wrong samples for
//! restart intervals and point transforms.

use super::jpeg::{HUFFMAN_TABLES, LOSSLESS_FRAME, SCAN, next_segment};

const RESTART_INTERVAL: u8 = 0xDD;
const MAX_CODE_BITS: u32 = 16;

/// The length and the symbol of the code with which each word of 16 bits starts.
type Table = Vec<[u8; 2]>;

/// Returns the samples of each pixel side by side, or `None` if the stream is damaged or has another `shape`.
pub(super) fn decode(mut bytes: &[u8], shape: [usize; 3]) -> Option<Vec<u32>> {
    let mut decoder = Decoder {
        shape,
        words: vec![0; shape.iter().product()],
        ..Decoder::default()
    };
    let mut decoded = vec![false; shape[2]];
    while decoded.contains(&false) {
        match next_segment(&mut bytes)? {
            (LOSSLESS_FRAME, parameters) => decoder.read_frame(parameters)?,
            (HUFFMAN_TABLES, parameters) => decoder.read_tables(parameters)?,
            (RESTART_INTERVAL, parameters) => {
                decoder.interval = u16::from_be_bytes(*parameters.first_chunk()?).into();
            }
            (SCAN, parameters) => {
                let scan = decoder.read_scan_header(parameters)?;
                for (component, _) in &scan.components {
                    (!std::mem::replace(&mut decoded[*component], true)).then_some(())?;
                }
                decoder.decode_scan(&scan, &mut bytes)?;
            }
            _ => {}
        }
    }
    Some(decoder.words)
}

#[derive(Default)]
struct Decoder {
    /// The rows, the columns and the components.
    shape: [usize; 3],
    precision: u8,
    names: Vec<u8>,
    tables: [Table; 4],
    /// The pixels between restart markers, or 0.
    interval: usize,
    words: Vec<u32>,
}

struct Scan {
    /// The index of each component, and that of its table.
    components: Vec<(usize, usize)>,
    predictor: u8,
    /// The number of low bits that the encoder has dropped.
    point_transform: u8,
}

impl Decoder {
    fn read_frame(&mut self, parameters: &[u8]) -> Option<()> {
        let (&[precision, a, b, c, d, _], components) = parameters.split_first_chunk()?;
        let components = components.as_chunks::<3>().0;
        let [rows, columns] = [[a, b], [c, d]].map(|side| usize::from(u16::from_be_bytes(side)));
        let is_subsampled = components.len() > 1 && components.iter().any(|own| own[1] != 0x11);
        self.precision = precision;
        self.names = components.iter().map(|component| component[0]).collect();
        let fits = [rows, columns, components.len()] == self.shape;
        (fits && !is_subsampled && (2..=16).contains(&precision)).then_some(())
    }

    fn read_tables(&mut self, mut parameters: &[u8]) -> Option<()> {
        while let Some(number) = parameters.split_off_first() {
            let mut table = Table::new();
            for (length, count) in (1..).zip(parameters.split_off(..MAX_CODE_BITS as usize)?) {
                for symbol in parameters.split_off(..usize::from(*count))? {
                    let words = 1 << (MAX_CODE_BITS - u32::from(length));
                    table.extend(std::iter::repeat_n([length, *symbol], words));
                    (table.len() <= 1 << MAX_CODE_BITS).then_some(())?;
                }
            }
            // Higher numbers belong to AC tables, which no lossless scan uses.
            if let Some(place) = self.tables.get_mut(usize::from(*number)) {
                *place = table;
            }
        }
        Some(())
    }

    fn read_scan_header(&self, parameters: &[u8]) -> Option<Scan> {
        let [_, ref components @ .., predictor, _, point_transform] = *parameters else {
            return None;
        };
        let component = |&[name, table]: &[u8; 2]| {
            let index = self.names.iter().position(|own| *own == name)?;
            Some((index, usize::from(table >> 4 & 3)))
        };
        let components = components.as_chunks().0.iter().map(component);
        let scan = Scan {
            components: components.collect::<Option<_>>()?,
            predictor,
            point_transform: point_transform & 0xF,
        };
        let is_valid = (1..=7).contains(&predictor) && scan.point_transform < self.precision;
        (is_valid && !scan.components.is_empty()).then_some(scan)
    }

    fn decode_scan(&mut self, scan: &Scan, bytes: &mut &[u8]) -> Option<()> {
        let [rows, columns, samples] = self.shape;
        // An interval consists of whole rows.
        let rows_per_interval = match self.interval {
            0 => rows,
            pixels => pixels.is_multiple_of(columns).then_some(pixels / columns)?,
        };
        let (row, shift) = (columns * samples, scan.point_transform);
        for (number, words) in self.words.chunks_mut(rows_per_interval * row).enumerate() {
            if number > 0 {
                *bytes = bytes.strip_prefix(&[0xFF, 0xD0 + ((number - 1) % 8) as u8])?;
            }
            let mut bits = Bits::up_to_marker(bytes);
            for pixel in 0..words.len() / samples {
                for (component, table) in &scan.components {
                    let at = pixel * samples + component;
                    let before = |distance: usize| (words[at - distance] >> shift).cast_signed();
                    let prediction = match (pixel < columns, pixel.is_multiple_of(columns)) {
                        (true, true) => 1 << (self.precision - shift - 1),
                        (true, false) => before(samples),
                        (false, true) => before(row),
                        _ => predict(scan.predictor, [samples, row, row + samples].map(before)),
                    };
                    let difference = bits.difference(&self.tables[*table])?;
                    words[at] = u32::from((prediction + difference) as u16) << shift;
                }
            }
        }
        Some(())
    }
}

fn predict(predictor: u8, [left, above, diagonal]: [i32; 3]) -> i32 {
    match predictor {
        1 => left,
        2 => above,
        3 => diagonal,
        4 => left + above - diagonal,
        5 => left + ((above - diagonal) >> 1),
        6 => above + ((left - diagonal) >> 1),
        _ => (left + above) >> 1,
    }
}

/// The entropy-coded data of one restart interval.
struct Bits {
    bytes: Vec<u8>,
    position: usize,
    length: usize,
}

impl Bits {
    fn up_to_marker(stream: &mut &[u8]) -> Self {
        let mut bytes = Vec::new();
        loop {
            *stream = match **stream {
                [0xFF, 0, ref rest @ ..] => {
                    bytes.push(0xFF);
                    rest
                }
                [0xFF, 0xFF, ..] => &stream[1..],
                [0xFF, ..] | [] => break,
                [byte, ref rest @ ..] => {
                    bytes.push(byte);
                    rest
                }
            };
        }
        let length = 8 * bytes.len();
        bytes.extend([0xFF; 8]);
        Self {
            bytes,
            position: 0,
            length,
        }
    }

    /// Reads a code, which is the number of bits of a difference, and then those bits.
    fn difference(&mut self, table: &Table) -> Option<i32> {
        let word = u64::from_be_bytes(*self.bytes.get(self.position / 8..)?.first_chunk()?);
        let word = word << (self.position % 8);
        let [length, size] = *table.get((word >> (u64::BITS - MAX_CODE_BITS)) as usize)?;
        let (difference, bits) = match size {
            0 => (0, 0),
            1..16 => {
                let value = (word << length >> (64 - size)) as i32;
                let is_negative = value >> (size - 1) == 0;
                (value - if is_negative { (1 << size) - 1 } else { 0 }, size)
            }
            16 => (1 << 15, 0),
            _ => return None,
        };
        self.position += usize::from(length + bits);
        (self.position <= self.length).then_some(difference)
    }
}
