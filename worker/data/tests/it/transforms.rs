//! Compares each transform with torchvision and Pillow, as recorded by `fixtures/record_transforms.py`.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::path::Path;

use worker_data::Transform;
use worker_data::decode::decode_bytes;

struct Records<'a>(&'a [u8]);

struct Record<'a> {
    name: &'a str,
    file: &'a [u8],
    transform: Transform,
    pixels: &'a [u8],
}

impl<'a> Records<'a> {
    fn take(&mut self, length: usize) -> &'a [u8] {
        let (taken, rest) = self.0.split_at(length);
        self.0 = rest;
        taken
    }

    fn word(&mut self) -> &'a str {
        let length = self.take(1)[0];
        std::str::from_utf8(self.take(length.into())).unwrap()
    }

    fn number(&mut self) -> u32 {
        u32::from_le_bytes(self.take(4).try_into().unwrap())
    }
}

impl<'a> Iterator for Records<'a> {
    type Item = Record<'a>;

    fn next(&mut self) -> Option<Record<'a>> {
        if self.0.is_empty() {
            return None;
        }
        let name = self.word();
        let settings = [("resize", self.word()), ("exif-orientation", self.word())];
        let settings = settings.map(|(key, value)| (key.to_owned(), value.to_owned()));
        let (size, length) = (self.number(), self.number());
        Some(Record {
            name,
            file: self.take(length as usize),
            transform: Transform::new(size, None, settings::read(settings).unwrap()),
            pixels: self.take((3 * size * size) as usize),
        })
    }
}

#[test]
fn every_transform_gives_the_pixels_of_torchvision_and_pillow() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/transforms.bin");
    let bytes = std::fs::read(path).unwrap();
    let (mut number, mut wrong) = (0, Vec::new());
    for record in Records(&bytes) {
        let ours = decode_bytes(record.file, record.transform).unwrap();
        if ours != record.pixels {
            wrong.push(format!("{} {:?}", record.name, record.transform));
        }
        number += 1;
    }
    assert!(number > 100);
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}
