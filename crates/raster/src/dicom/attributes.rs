//! Collects the attributes of a DICOM file (PS3.5, chapter 7). No error quotes a value. The parser of dicom-rs is not
//! used, because it fails on sequences of the VR `UN`.

use std::collections::HashMap;
use std::io::Read;

use dicom_core::Tag;
use flate2::read::DeflateDecoder;

use crate::image::{Error, MAX_VALUES};

/// The bytes of the preamble and of `DICM`.
const PREFIX: usize = 132;
const TRANSFER_SYNTAX: Tag = Tag(0x0002, 0x0010);
pub(super) const BITS_ALLOCATED: Tag = Tag(0x0028, 0x0100);
const PIXEL_DATA: Tag = Tag(0x7FE0, 0x0010);
const ITEM: Tag = Tag(0xFFFE, 0xE000);
const ITEM_END: Tag = Tag(0xFFFE, 0xE00D);
const SEQUENCE_END: Tag = Tag(0xFFFE, 0xE0DD);
/// The group of the sequences in which an enhanced file has its rescaling.
const FUNCTIONAL_GROUPS: u16 = 0x5200;
/// Real files nest their sequences a few levels deep.
const MAX_DEPTH: usize = 64;

const DEFLATED: &str = "1.2.840.10008.1.2.1.99";
const BIG_ENDIAN: &str = "1.2.840.10008.1.2.2";

pub(super) enum PixelData {
    Native(Vec<u8>),
    /// The fragments of a compressed frame, joined.
    Encapsulated(Vec<u8>),
}

fn invalid() -> Error {
    Error::corrupt("its DICOM attributes are truncated or invalid")
}

#[derive(Clone, Copy)]
struct Encoding {
    is_explicit: bool,
    is_big_endian: bool,
}

struct Header {
    tag: Tag,
    representation: Option<[u8; 2]>,
    /// A sequence or an item without a length ends with a delimiter.
    length: Option<usize>,
}

impl Encoding {
    const EXPLICIT: Self = Self {
        is_explicit: true,
        is_big_endian: false,
    };

    /// Returns the encoding of the data set that starts with `bytes`. Like pydicom, it trusts the first element more
    /// than the transfer syntax. This also recognises the implicit VR within an element of the VR `UN`.
    fn of(self, bytes: &[u8]) -> Self {
        let has_letters = |letters: &[u8]| letters.iter().all(u8::is_ascii_uppercase);
        Self {
            is_explicit: self.is_explicit && bytes.get(4..6).is_some_and(has_letters),
            ..self
        }
    }

    fn number(self, bytes: &mut &[u8], width: usize) -> Result<u32, Error> {
        let digits = bytes.split_off(..width).ok_or_else(invalid)?.iter();
        let append = |word: u32, byte: &u8| word << 8 | u32::from(*byte);
        Ok(match self.is_big_endian {
            true => digits.fold(0, append),
            false => digits.rev().fold(0, append),
        })
    }

    fn header(self, bytes: &mut &[u8]) -> Result<Header, Error> {
        let tag = Tag(self.number(bytes, 2)? as u16, self.number(bytes, 2)? as u16);
        let representation = bytes.first_chunk().copied();
        let representation = representation.filter(|_| self.is_explicit && tag.0 != ITEM.0);
        let (skipped, width) = match &representation {
            None => (0, 4),
            Some([b'O', _] | [b'S', b'Q' | b'V'] | [b'U', b'C' | b'N' | b'R' | b'T' | b'V']) => {
                (4, 4)
            }
            Some(_) => (2, 2),
        };
        bytes.split_off(..skipped).ok_or_else(invalid)?;
        let length = self.number(bytes, width)?;
        Ok(Header {
            tag,
            representation,
            length: (length != u32::MAX).then_some(length as usize),
        })
    }
}

#[derive(Default)]
pub(super) struct Attributes {
    /// The stored bytes of each attribute. Those of a sequence mean nothing.
    values: HashMap<Tag, Vec<u8>>,
    pub(super) transfer_syntax: String,
    pub(super) pixel_data: Option<PixelData>,
}

impl Attributes {
    /// Reads the attributes up to the pixel data, or up to the tag `last`.
    pub(super) fn read(file: &[u8], last: Option<Tag>) -> Result<Self, Error> {
        let (mut attributes, mut rest) = (Self::default(), file.get(PREFIX..).unwrap_or_default());
        // The meta information is group 2, in little endian whatever follows.
        let encoding = Encoding::EXPLICIT.of(rest);
        while let [2, 0, ..] = *rest {
            attributes.element(&mut rest, encoding, &[])?;
        }
        attributes.transfer_syntax = attributes.text(TRANSFER_SYNTAX).unwrap_or_default();
        let mut inflated = Vec::new();
        if attributes.transfer_syntax == DEFLATED {
            // What precedes an error may suffice, and otherwise counts as truncated.
            let _ = DeflateDecoder::new(rest)
                .take(MAX_VALUES)
                .read_to_end(&mut inflated);
            rest = &inflated;
        }
        let encoding = Encoding {
            is_big_endian: attributes.is_big_endian(),
            ..Encoding::EXPLICIT.of(rest)
        };
        while !rest.is_empty() {
            let tag = attributes.element(&mut rest, encoding, &[])?;
            if tag >= last.unwrap_or(PIXEL_DATA) && tag.0 != ITEM.0 {
                break;
            }
        }
        Ok(attributes)
    }

    /// Reads one element within the sequences `outer`, and returns its tag.
    fn element(
        &mut self,
        bytes: &mut &[u8],
        encoding: Encoding,
        outer: &[Tag],
    ) -> Result<Tag, Error> {
        let header = encoding.header(bytes)?;
        let tag = header.tag;
        let inner = Encoding {
            is_big_endian: encoding.is_big_endian && header.representation != Some(*b"UN"),
            ..encoding
        };
        let is_functional = outer.first().unwrap_or(&tag).0 == FUNCTIONAL_GROUPS;
        let value = header
            .length
            .map(|length| bytes.split_off(..length).ok_or_else(Error::truncated));
        let value = value.transpose()?;
        match value {
            None if tag == PIXEL_DATA => {
                let fragments = fragments(bytes, encoding)?;
                if outer.is_empty() {
                    self.pixel_data = Some(PixelData::Encapsulated(fragments));
                }
            }
            None => self.items(bytes, inner, &[outer, &[tag]].concat())?,
            Some(value) if tag == PIXEL_DATA && outer.is_empty() => {
                self.set_pixels(value, header.representation);
                return Ok(tag);
            }
            Some(mut value) if is_functional && starts_with_item(value, inner) => {
                self.items(&mut value, inner, &[outer, &[tag]].concat())?;
            }
            Some(_) => {}
        }
        if outer.is_empty() || is_functional && value.is_some() {
            let value = value.unwrap_or_default();
            self.values.entry(tag).or_insert_with(|| value.to_vec());
        }
        Ok(tag)
    }

    /// Reads the items of a sequence, up to its delimiter or the end of `bytes`.
    fn items(&mut self, bytes: &mut &[u8], encoding: Encoding, outer: &[Tag]) -> Result<(), Error> {
        while !bytes.is_empty() {
            let header = encoding.header(bytes)?;
            match (header.tag, header.length) {
                (SEQUENCE_END, _) => break,
                _ if outer.len() > MAX_DEPTH => return Err(invalid()),
                (ITEM, Some(length)) => {
                    let mut item = bytes.split_off(..length).ok_or_else(Error::truncated)?;
                    self.item(&mut item, encoding, outer)?;
                }
                (ITEM, None) => self.item(bytes, encoding, outer)?,
                (ITEM_END, _) => {}
                _ => return Err(invalid()),
            }
        }
        Ok(())
    }

    fn item(&mut self, bytes: &mut &[u8], encoding: Encoding, outer: &[Tag]) -> Result<(), Error> {
        let encoding = encoding.of(bytes);
        while !bytes.is_empty() && self.element(bytes, encoding, outer)? != ITEM_END {}
        Ok(())
    }

    fn set_pixels(&mut self, value: &[u8], representation: Option<[u8; 2]>) {
        let mut bytes = value.to_vec();
        // Big endian swaps the bytes of each word, even if the word holds two samples of 8 bits.
        let has_byte_samples = self.short(BITS_ALLOCATED) == Some(8);
        if self.is_big_endian() && representation == Some(*b"OW") && has_byte_samples {
            bytes
                .as_chunks_mut::<2>()
                .0
                .iter_mut()
                .for_each(|word| word.reverse());
        }
        self.pixel_data = Some(PixelData::Native(bytes));
    }

    pub(super) fn is_big_endian(&self) -> bool {
        self.transfer_syntax == BIG_ENDIAN
    }

    pub(super) fn has(&self, tag: Tag) -> bool {
        self.values.contains_key(&tag)
    }

    pub(super) fn text(&self, tag: Tag) -> Option<String> {
        Some(
            String::from_utf8_lossy(self.values.get(&tag)?)
                .trim_matches([' ', '\0'])
                .to_owned(),
        )
    }

    /// Returns a number that is stored as text.
    pub(super) fn decimal(&self, tag: Tag) -> Option<f64> {
        self.text(tag)?.split('\\').next()?.trim().parse().ok()
    }

    pub(super) fn short(&self, tag: Tag) -> Option<u16> {
        let bytes = *self.values.get(&tag)?.first_chunk()?;
        Some(if self.is_big_endian() {
            u16::from_be_bytes(bytes)
        } else {
            u16::from_le_bytes(bytes)
        })
    }
}

fn starts_with_item(mut value: &[u8], encoding: Encoding) -> bool {
    let header = encoding.header(&mut value);
    header.is_ok_and(|header| header.tag == ITEM)
}

/// Joins the items of encapsulated pixel data, apart from the first, which is a table of offsets.
fn fragments(bytes: &mut &[u8], encoding: Encoding) -> Result<Vec<u8>, Error> {
    let mut items = Vec::new();
    loop {
        let header = encoding.header(bytes)?;
        match (header.tag, header.length) {
            (SEQUENCE_END, _) => return Ok(items.get(1..).unwrap_or_default().concat()),
            (ITEM, Some(length)) => {
                items.push(bytes.split_off(..length).ok_or_else(Error::truncated)?);
            }
            _ => return Err(invalid()),
        }
    }
}
