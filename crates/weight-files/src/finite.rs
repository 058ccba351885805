//! Looks for NaN and infinity in a `.safetensors` file that passes by in pieces.

use std::io::{self, Write};

use safetensors::Dtype;

use crate::Header;

/// Finds the first tensor that contains NaN or infinity, among those whose name `judged` accepts. It finds none in a
/// file without a valid header.
pub struct FiniteCheck<F> {
    judged: F,
    progress: Progress,
    /// The start of the header or of a number, which later pieces complete.
    incomplete: Vec<u8>,
}

enum Progress {
    Header,
    /// The tensors whose data have not passed completely, the next one last.
    Data(Vec<Awaited>),
    Ended(Option<String>),
}

struct Awaited {
    name: String,
    /// The type of the tensor's numbers, if they are judged.
    dtype: Option<Dtype>,
    bytes: usize,
}

impl<F: Fn(&str) -> bool> FiniteCheck<F> {
    pub fn new(judged: F) -> Self {
        Self {
            judged,
            progress: Progress::Header,
            incomplete: Vec::new(),
        }
    }

    /// Checks the next `piece` of the file, which may end anywhere.
    pub fn add(&mut self, mut piece: &[u8]) {
        while !piece.is_empty() {
            let next = match &mut self.progress {
                Progress::Header => self.add_to_header(&mut piece),
                Progress::Data(tensors) => add_to_tensor(tensors, &mut self.incomplete, &mut piece),
                Progress::Ended(_) => return,
            };
            if let Some(next) = next {
                self.progress = next;
            }
        }
    }

    /// Returns the name of the tensor that is not finite.
    pub fn finish(self) -> Option<String> {
        match self.progress {
            Progress::Ended(tensor) => tensor,
            Progress::Header | Progress::Data(_) => None,
        }
    }

    fn add_to_header(&mut self, piece: &mut &[u8]) -> Option<Progress> {
        fill(&mut self.incomplete, 8, piece);
        let Ok(length) = Header::length(*self.incomplete.first_chunk()?) else {
            return Some(Progress::Ended(None));
        };
        fill(&mut self.incomplete, 8 + length, piece);
        let Ok(header) = Header::parse(self.incomplete.get(8..8 + length)?) else {
            return Some(Progress::Ended(None));
        };
        self.incomplete = Vec::new();
        let tensors = header.tensors.into_iter().rev();
        let awaited = tensors.map(|(name, tensor)| Awaited {
            dtype: (self.judged)(&name).then_some(tensor.dtype),
            bytes: tensor.data_offsets.1 - tensor.data_offsets.0,
            name,
        });
        Some(Progress::Data(awaited.collect()))
    }
}

impl<F: Fn(&str) -> bool> Write for FiniteCheck<F> {
    fn write(&mut self, piece: &[u8]) -> io::Result<usize> {
        self.add(piece);
        Ok(piece.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Checks as much of `piece` as belongs to the next of the `tensors`.
fn add_to_tensor(
    tensors: &mut Vec<Awaited>,
    incomplete: &mut Vec<u8>,
    piece: &mut &[u8],
) -> Option<Progress> {
    let Some(tensor) = tensors.last_mut() else {
        return Some(Progress::Ended(None));
    };
    let mut data = take(piece, tensor.bytes);
    tensor.bytes -= data.len();
    if let Some(dtype) = tensor.dtype {
        let width = dtype.bitsize().div_ceil(8);
        fill(incomplete, width, &mut data);
        if incomplete.len() == width {
            if !is_finite(dtype, incomplete) || !is_finite(dtype, data) {
                return Some(Progress::Ended(Some(tensor.name.clone())));
            }
            incomplete.clear();
            incomplete.extend(data.chunks_exact(width).remainder());
        }
    }
    tensors.pop_if(|tensor| tensor.bytes == 0);
    None
}

/// Moves bytes from `piece` to `buffer`, until that has `length` of them.
fn fill(buffer: &mut Vec<u8>, length: usize, piece: &mut &[u8]) {
    buffer.extend(take(piece, length.saturating_sub(buffer.len())));
}

fn take<'a>(piece: &mut &'a [u8], at_most: usize) -> &'a [u8] {
    let (taken, rest) = piece.split_at(at_most.min(piece.len()));
    *piece = rest;
    taken
}

/// Ignores an incomplete number at the end.
fn is_finite(kind: Dtype, bytes: &[u8]) -> bool {
    match kind {
        Dtype::F32 => all(bytes, |one| f32::from_le_bytes(one).is_finite()),
        Dtype::F64 => all(bytes, |one| f64::from_le_bytes(one).is_finite()),
        Dtype::F16 => all(bytes, |one| half::f16::from_le_bytes(one).is_finite()),
        Dtype::BF16 => all(bytes, |one| half::bf16::from_le_bytes(one).is_finite()),
        _ => true,
    }
}

fn all<const N: usize>(bytes: &[u8], finite: impl Fn([u8; N]) -> bool) -> bool {
    let (numbers, _) = bytes.as_chunks();
    numbers.iter().all(|number| finite(*number))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::lay_out_safetensors;

    #[test]
    fn numbers_of_every_width_are_judged_and_integers_are_not() {
        let nan = [0xff; 8];
        for kind in [Dtype::F16, Dtype::BF16, Dtype::F32, Dtype::F64] {
            assert!(!is_finite(kind, &nan), "{kind:?}");
            assert!(is_finite(kind, &[0; 8]), "{kind:?}");
        }
        assert!(is_finite(Dtype::I64, &nan));
        assert!(!is_finite(Dtype::F32, &f32::INFINITY.to_le_bytes()));
    }

    #[test]
    fn every_number_is_found_wherever_the_pieces_end() {
        let tensors = [
            ("double", Dtype::F64, 3),
            ("ignored", Dtype::F32, 2),
            ("empty", Dtype::F32, 0),
            ("single", Dtype::F32, 5),
            ("half", Dtype::F16, 3),
        ];
        let names = tensors.map(|(name, ..)| name.to_owned());
        let entries = names.iter().zip(tensors);
        let entries = entries.map(|(name, (_, dtype, count))| (name, dtype, vec![count]));
        let (mut sound, ranges) = lay_out_safetensors(entries, &BTreeMap::new());
        for ((_, dtype, _), range) in tensors.iter().zip(&ranges) {
            // These numbers are finite, but would not be if they were read at any other offset.
            for number in sound[range.clone()].chunks_mut(dtype.bitsize() / 8) {
                number.fill(0xff);
                number[number.len() - 1] = 0;
            }
        }
        let found = |file: &[u8], length: usize| {
            let mut check = FiniteCheck::new(|name| name != "ignored");
            file.chunks(length).for_each(|piece| check.add(piece));
            check.finish()
        };
        for length in (1..20).chain([sound.len()]) {
            assert_eq!(found(&sound, length), None, "{length}");
            for ((name, dtype, _), range) in tensors.iter().zip(&ranges) {
                let width = dtype.bitsize() / 8;
                for start in range.clone().step_by(width) {
                    let mut file = sound.clone();
                    file[start + width - 1] = 0xff;
                    let expected = Some(*name).filter(|name| *name != "ignored");
                    assert_eq!(found(&file, length).as_deref(), expected, "{length}");
                }
            }
        }
        assert_eq!(found(&[0xff; 64], 5), None, "not a safetensors file");
    }
}
